package vault

import (
	"maps"
	"net/http"
	"strconv"
	"strings"
	"time"
)

const (
	// apiVersion is the version of Vault against which this endpoint is tested. Clients choose their routes by it.
	apiVersion = "2.0.1+claviger"
	// noTime and noUUID are placeholders for members that statically typed clients require, but that the agent does not store.
	noTime = "1970-01-01T00:00:00Z"
	noUUID = "00000000-0000-0000-0000-000000000000"
)

// statusMembers maps each route that needs no token to the constant members of its reply.
var statusMembers = map[string]object{
	"sys/init": {},
	"sys/health": {
		"version":                           apiVersion,
		"cluster_name":                      "claviger",
		"cluster_id":                        noUUID,
		"enterprise":                        false,
		"performance_standby":               false,
		"replication_performance_mode":      "disabled",
		"replication_dr_mode":               "disabled",
		"replication_primary_canary_age_ms": 0,
		"echo_duration_ms":                  0,
		"clock_skew_ms":                     0,
	},
	"sys/seal-status": {
		"version":       apiVersion,
		"cluster_name":  "claviger",
		"cluster_id":    noUUID,
		"build_date":    noTime,
		"storage_type":  "inmem",
		"t":             1,
		"n":             1,
		"progress":      0,
		"nonce":         "",
		"migration":     false,
		"recovery_seal": false,
	},
	"sys/leader": {
		"is_self":                             false,
		"active_time":                         noTime,
		"leader_address":                      "",
		"leader_cluster_address":              "",
		"performance_standby":                 false,
		"performance_standby_last_remote_wal": 0,
	},
}

func badMethod(r *http.Request) error {
	return httpErrorf(http.StatusMethodNotAllowed, "the Claviger agent does not support %.16s on this path", r.Method)
}

// serveStatus answers the routes in statusMembers, which need no token. While the agent is not serving, it reports itself as sealed.
func (s *server) serveStatus(r *http.Request, path string) (reply, error) {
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
	maps.Copy(body, statusMembers[path])
	if path != "sys/health" {
		return reply{http.StatusOK, body}, nil
	}

	// As in Vault, a query parameter can override the status of sys/health.
	body["server_time_utc"] = time.Now().Unix()
	status := http.StatusOK
	option := "activecode"
	if sealed {
		status = http.StatusServiceUnavailable
		option = "sealedcode"
	}
	if text := r.URL.Query().Get(option); text != "" {
		status, _ = strconv.Atoi(text) // a text that is no number gives 0, which is refused below
		if status < 200 || status > 599 {
			return reply{}, badRequest("%s is not an HTTP status", option)
		}
	}
	return reply{status, body}, nil
}

// serveSystem answers clients' requests about mounts and about their token.
func (s *server) serveSystem(r *http.Request, path string) (reply, error) {
	below, asksMount := strings.CutPrefix(path, "sys/internal/ui/mounts/")
	mount, _, _ := strings.Cut(below, "/")
	switch {
	case asksMount && r.Method != http.MethodGet, path == "auth/token/renew-self" && r.Method == http.MethodGet:
		return reply{}, badMethod(r)
	case asksMount && mount == "secret":
		return describeMount(mount, object{"version": "2"}), nil
	case asksMount && mount == "transit":
		return describeMount(mount, object{}), nil
	case path == "auth/token/lookup-self":
		return s.describeToken(), nil
	case path == "auth/token/renew-self":
		return reply{}, badRequest("lease is not renewable: the agent's token does not expire")
	case path == "auth/token/revoke-self":
		return reply{}, badRequest("all programs of the guest share this token: to revoke it, remove its file and restart the agent")
	}
	return reply{}, httpErrorf(http.StatusForbidden, "permission denied: the Claviger agent has only the mounts secret/ and transit/")
}

func (s *server) describeToken() reply {
	return dataReply(object{
		"id":               string(s.token),
		"accessor":         "claviger-agent",
		"display_name":     "claviger-agent",
		"policies":         []string{"default"},
		"type":             "service",
		"ttl":              0,
		"num_uses":         0,
		"renewable":        false,
		"expire_time":      nil,
		"creation_time":    0,
		"creation_ttl":     0,
		"explicit_max_ttl": 0,
		"issue_time":       noTime,
		"entity_id":        "",
		"meta":             nil,
		"orphan":           true,
		"path":             "auth/token/create",
	})
}

func describeMount(mount string, options object) reply {
	return dataReply(object{
		"path":                    mount + "/",
		"type":                    mountTypes[mount],
		"options":                 options,
		"accessor":                mount,
		"uuid":                    noUUID,
		"description":             "",
		"config":                  object{"default_lease_ttl": 0, "max_lease_ttl": 0, "force_no_cache": false},
		"local":                   false,
		"seal_wrap":               false,
		"external_entropy_access": false,
		"deprecation_status":      "supported",
		"plugin_version":          "",
		"running_plugin_version":  "v" + apiVersion,
		"running_sha256":          "",
	})
}
