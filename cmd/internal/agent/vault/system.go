package vault

import (
	"maps"
	"net/http"
	"strconv"
	"strings"
	"time"
)

const (
	// apiVersion is the Vault that the door is compared with. Clients choose their routes by it.
	apiVersion = "2.0.1+claviger"
	// noTime stands where typed clients demand a time, and the agent stores none.
	noTime = "1970-01-01T00:00:00Z"
	noUUID = "00000000-0000-0000-0000-000000000000"
)

// statusMembers has the routes that need no token, each with its constant members.
var statusMembers = map[string]object{
	"sys/init": {},
	"sys/health": {"version": apiVersion, "cluster_name": "claviger", "cluster_id": noUUID, "enterprise": false, "performance_standby": false,
		"replication_performance_mode": "disabled", "replication_dr_mode": "disabled", "replication_primary_canary_age_ms": 0, "echo_duration_ms": 0, "clock_skew_ms": 0},
	"sys/seal-status": {"version": apiVersion, "cluster_name": "claviger", "cluster_id": noUUID, "build_date": noTime, "storage_type": "inmem",
		"t": 1, "n": 1, "progress": 0, "nonce": "", "migration": false, "recovery_seal": false},
	"sys/leader": {"is_self": false, "active_time": noTime, "leader_address": "", "leader_cluster_address": "", "performance_standby": false,
		"performance_standby_last_remote_wal": 0},
}

func badMethod(r *http.Request) error {
	return refuse(http.StatusMethodNotAllowed, "the Claviger agent does not support %.16s on this path", r.Method)
}

// status answers without a token. An agent that serves nothing calls itself sealed.
func (s *server) status(r *http.Request, path string) (reply, error) {
	switch {
	case path == "sys/init" && (r.Method == http.MethodPut || r.Method == http.MethodPost):
		return reply{}, badRequest("Vault is already initialized")
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		return reply{}, badMethod(r)
	case path == "sys/init":
		return reply{http.StatusOK, object{"initialized": true}}, nil
	}
	sealed := s.agent.Status() != nil
	body := object{"type": "claviger", "initialized": true, "sealed": sealed, "standby": false, "ha_enabled": false}
	if maps.Copy(body, statusMembers[path]); path != "sys/health" {
		return reply{http.StatusOK, body}, nil
	}
	body["server_time_utc"] = time.Now().Unix()
	status, option := http.StatusOK, "activecode"
	if sealed {
		status, option = http.StatusServiceUnavailable, "sealedcode"
	}
	if text := r.URL.Query().Get(option); text != "" {
		if status, _ = strconv.Atoi(text); status < 200 || status > 599 {
			return reply{}, badRequest("%s is not an HTTP status", option)
		}
	}
	return reply{status, body}, nil
}

// system answers what clients ask about mounts and about their token.
func (s *server) system(r *http.Request, path string) (reply, error) {
	below, asksMount := strings.CutPrefix(path, "sys/internal/ui/mounts/")
	switch mount, _, _ := strings.Cut(below, "/"); {
	case asksMount && r.Method != http.MethodGet, path == "auth/token/renew-self" && r.Method == http.MethodGet:
		return reply{}, badMethod(r)
	case asksMount && mount == "secret":
		return describeMount(mount, object{"version": "2"}), nil
	case asksMount && mount == "transit":
		return describeMount(mount, object{}), nil
	case path == "auth/token/lookup-self":
		return data(object{"id": string(s.token), "accessor": "claviger-agent", "display_name": "claviger-agent", "policies": []string{"default"},
			"type": "service", "ttl": 0, "num_uses": 0, "renewable": false, "expire_time": nil, "creation_time": 0, "creation_ttl": 0, "explicit_max_ttl": 0,
			"issue_time": noTime, "entity_id": "", "meta": nil, "orphan": true, "path": "auth/token/create"}), nil
	case path == "auth/token/renew-self":
		return reply{}, badRequest("lease is not renewable: the agent's token does not expire")
	case path == "auth/token/revoke-self":
		return reply{}, badRequest("all programs of the guest share this token: to revoke it, remove its file and restart the agent")
	}
	return reply{}, refuse(http.StatusForbidden, "permission denied: the Claviger agent has only the mounts secret/ and transit/")
}

func describeMount(mount string, options object) reply {
	return data(object{"path": mount + "/", "type": mountTypes[mount], "options": options, "accessor": mount, "uuid": noUUID, "description": "",
		"config": object{"default_lease_ttl": 0, "max_lease_ttl": 0, "force_no_cache": false}, "local": false, "seal_wrap": false,
		"external_entropy_access": false, "deprecation_status": "supported", "plugin_version": "", "running_plugin_version": "v" + apiVersion, "running_sha256": ""})
}
