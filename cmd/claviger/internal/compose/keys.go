package compose

import "strings"

// treatment is what happens to a key of a Compose file.
type treatment int

const (
	refused treatment = iota // also every key that the table lacks
	ignored                  // with a warning, if the rule has a reason
	public                   // supported; its variables are filled in now, and recorded in the lock file
	private                  // supported; its variables are filled in by the guest, from the policy's secret
	local                    // names a file that stays on this machine; its variables are filled in now, and not recorded
)

type rule struct {
	treatment treatment
	keys      string // separated by spaces; * is a name that the user chooses
	reason    string
}

const (
	weakensIsolation = "it would weaken the isolation between a container and the guest, which holds the keys"
	noLabels         = "nothing in a guest reads labels"
	oneFile          = "it is not supported; name several files with --file, and use YAML anchors for repeated parts"
	fixedAddresses   = "the guest assigns the addresses; use the names of the services"
	oneContainer     = "a guest runs one container for each service"
	noReservations   = "the guest reserves nothing; give the VM enough memory and processors"
	samePriority     = "all services share the processors and the disk, with the same priority; use cpus and mem_limit"
	plainBridge      = "each network is a plain bridge inside the guest"
	notSupported     = "this key is unknown or not supported; check its spelling and indentation, or remove it"
)

// keyTable has the rules for each mapping of a Compose file. The items of a list have the path of the list.
// docs/reference/compose.md describes it for users.
var keyTable = map[string][]rule{
	"": {
		{public, "services networks volumes secrets configs x-claviger", ""},
		{ignored, "name", ""},
		{ignored, "version", "it is obsolete"},
		{refused, "include", oneFile},
	},
	"x-claviger": {{public, "public log_readers", ""}, {refused, "tls tls_signal agent", "this belongs in the x-claviger of a service"}},

	"services": {{public, "*", ""}},
	"services.*": {
		{public, "image platform user working_dir hostname container_name read_only init cap_drop restart stop_signal stop_grace_period", ""},
		{public, "ports networks depends_on healthcheck volumes tmpfs secrets configs env_file x-claviger", ""},
		{public, "deploy scale cpus mem_limit pids_limit shm_size ulimits", ""},
		{public, "cap_add security_opt network_mode sysctls links extra_hosts group_add", ""}, // the first four only with harmless values
		{private, "environment command entrypoint", ""},
		{ignored, "expose build profiles", ""}, // see filterService for the last two
		{ignored, "labels label_file annotations", noLabels},
		{ignored, "cpu_shares cpuset cpu_count cpu_percent cpu_period cpu_quota blkio_config oom_score_adj oom_kill_disable", samePriority},
		{ignored, "domainname", "a container has only a host name; write the full name under hostname"},
		{ignored, "mac_address", fixedAddresses},
		{ignored, "dns dns_search dns_opt", "all services use the guest's name server; use extra_hosts for fixed addresses"},
		{ignored, "memswap_limit mem_swappiness", "a guest has no swap"},
		{ignored, "logging", "containers log to the guest's journal"},
		{ignored, "stdin_open tty attach", "nobody can attach to a container"},
		{ignored, "develop", "the files of a measured image cannot change"},
		{ignored, "pull_policy", "the lock file decides which image runs"},
		{ignored, "mem_reservation", noReservations},
		{refused, "privileged pid ipc uts cgroup userns_mode", weakensIsolation},
		{refused, "devices device_cgroup_rules gpus", "containers get no devices, because the host controls those"},
		{refused, "external_links", "services on one network find each other by name; use depends_on, and aliases under networks"},
		{refused, "volumes_from", "it is not supported; name the same volume in both services"},
		{refused, "runtime", "the guest runs all containers with crun"},
		{refused, "extends", oneFile},
	},
	"services.*.x-claviger":  {{public, "tls tls_signal agent", ""}, {refused, "public log_readers", "this belongs in an x-claviger at the top level of the file"}},
	"services.*.environment": {{private, "*", ""}},
	"services.*.extra_hosts": {{public, "*", ""}},
	"services.*.sysctls":     {{public, "*", ""}},
	"services.*.env_file":    {{public, "path required", ""}},
	"services.*.healthcheck": {{private, "test", ""}, {public, "interval timeout retries start_period start_interval disable", ""}},
	"services.*.ports":       {{public, "target published host_ip protocol", ""}, {ignored, "name mode app_protocol", ""}},
	"services.*.secrets":     {{public, "source target uid gid mode", ""}},
	"services.*.configs":     {{public, "source target uid gid mode", ""}},
	"services.*.ulimits":     {{public, "*", ""}},
	"services.*.ulimits.*":   {{public, "soft hard", ""}},
	"services.*.networks":    {{public, "*", ""}},
	"services.*.networks.*": {
		{public, "aliases", ""},
		{ignored, "mac_address priority gw_priority", "the guest assigns the addresses and routes"},
		{refused, "ipv4_address ipv6_address", fixedAddresses},
	},

	"services.*.depends_on":   {{public, "*", ""}},
	"services.*.depends_on.*": {{public, "condition required", ""}, {ignored, "restart", "an update restarts the whole guest"}},

	"services.*.volumes":        {{public, "type source target read_only bind volume tmpfs x-claviger", ""}, {ignored, "consistency", ""}},
	"services.*.volumes.bind":   {{ignored, "create_host_path selinux propagation", ""}},
	"services.*.volumes.volume": {{public, "nocopy", ""}},
	"services.*.volumes.tmpfs":  {{public, "size mode", ""}},

	"services.*.volumes.x-claviger": {{public, "exec", ""}},
	"volumes.*.x-claviger":          {{public, "exec", ""}},

	"services.*.deploy": {
		{public, "resources replicas restart_policy", ""},
		{ignored, "labels", noLabels},
		{ignored, "mode update_config rollback_config placement endpoint_mode", "only Docker Swarm reads it"},
	},
	"services.*.deploy.restart_policy":   {{public, "condition max_attempts", ""}, {ignored, "delay window", "only Docker Swarm reads it"}},
	"services.*.deploy.resources":        {{public, "limits reservations", ""}},
	"services.*.deploy.resources.limits": {{public, "cpus memory pids", ""}},
	"services.*.deploy.resources.reservations": {
		{ignored, "cpus memory", noReservations},
		{refused, "devices", "containers get no GPUs or other devices, because the host controls those"},
	},

	"networks": {{public, "*", ""}},
	"networks.*": {
		{public, "internal driver driver_opts ipam", ""},
		{ignored, "name", ""},
		{ignored, "labels", noLabels},
		{ignored, "external attachable", "each network exists only inside the guest; publish ports to reach a service from outside"},
		{ignored, "enable_ipv6", "containers have only IPv4"},
	},
	// A service may trust the addresses of its subnet, and other options restrict who can connect. So neither can be ignored.
	"networks.*.ipam": {{refused, "driver config options", fixedAddresses}},
	"networks.*.driver_opts": {
		{ignored, "com.docker.network.bridge.name com.docker.network.driver.mtu", plainBridge},
		{refused, "*", plainBridge},
	},
	"volumes": {{public, "*", ""}},
	"volumes.*": {
		{public, "name driver external x-claviger", ""},
		{ignored, "labels", noLabels},
		{refused, "driver_opts", "each volume is a directory that the guest creates on its encrypted disk"},
	},
	"secrets": {{public, "*", ""}},
	"secrets.*": {
		{public, "environment external", ""},
		{local, "file", ""},
		{ignored, "name", "the policy's secret has the name of this entry"},
		{ignored, "labels", noLabels},
	},
	"configs": {{public, "*", ""}},
	"configs.*": {
		{public, "file environment", ""},
		{private, "content", ""},
		{ignored, "name", ""},
		{ignored, "labels", noLabels},
		{refused, "external", "a config is part of the measured image; use file or content"},
	},
}

// valuesInEffect has, for some refused keys, the value that only spells out Docker's default.
var valuesInEffect = map[string]string{
	"services.*.ipc":         "private",
	"services.*.runtime":     "runc", // Docker's default, for which crun stands in
	"networks.*.ipam.driver": "default",
}

// asksForNothing reports whether a refused key has a value without effect, as in "privileged: false" or "devices: []".
func asksForNothing(pattern string, value any) bool {
	switch value := value.(type) {
	case bool:
		return !value && pattern != "networks.*.driver_opts.*" // where false is a restriction
	case string:
		return value == valuesInEffect[pattern]
	}
	return len(asList(value)) == 0
}

// findRule returns the rule for a key in the mapping at a path of keyTable, and the path of the key's value.
func findRule(parent, key string) (rule, string) {
	for _, r := range keyTable[parent] {
		for candidate := range strings.FieldsSeq(r.keys) {
			if candidate == key || candidate == "*" {
				return r, joinPath(parent, candidate)
			}
		}
	}
	if strings.HasPrefix(key, "x-") && !strings.HasPrefix(key, "x-claviger") {
		return rule{treatment: ignored}, "" // the extension of another tool, or a place for anchors
	}
	return rule{reason: notSupported}, ""
}

func joinPath(parent, key string) string {
	if parent == "" {
		return key
	}
	return parent + "." + key
}
