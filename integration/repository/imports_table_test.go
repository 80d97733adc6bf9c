package repository

// This file is the import table: which package may import which. imports_test.go checks the module against it.

// rule says what the production files of one package may do. Paths are relative to the module.
type rule struct {
	may    []string // packages of this module it may import; "*" means every one but commands, tests and simulators
	sim    bool     // it may also import the simulators
	pure   bool     // it uses no I/O, logging or clock; callers pass in data and the time
	random bool     // a pure package that may nevertheless read randomness
}

// simulators, and the reference vectors of tests, must never be reachable from a production binary.
var simulators = []string{
	"attest/simpki", "attest/simpki/pcsserver", "attest/vectortest", "enclave/sim",
	"internal/sim/simcluster", "internal/sim/simworld",
}

// shared lists the packages from which the daemons' main packages are built.
var shared = []string{
	"cmd/internal/cli", "cmd/internal/config", "cmd/internal/daemon", "cmd/internal/fnd",
	"cmd/internal/kdsd", "internal/platform/clusterfile",
}

// ground lists the lowest packages of internal. Each has one subject, and imports only others of this list. Every package may
// import them, but a pure package only those that are pure. The other packages of internal need an entry in "may".
var ground = []string{
	"internal/await", "internal/batch", "internal/buildinfo", "internal/cache", "internal/canonical", "internal/cors",
	"internal/durable", "internal/exchange", "internal/framing", "internal/gateway", "internal/handover",
	"internal/heappace", "internal/httpserver", "internal/interrupt", "internal/logqueue", "internal/monotonic", "internal/pause",
	"internal/keyedlock", "internal/keyupdate", "internal/lazyregexp", "internal/padded", "internal/period",
	"internal/redact", "internal/register", "internal/remedy", "internal/revision", "internal/startcheck", "internal/statefile",
	"internal/strictjson", "internal/tcp", "internal/tdattributes", "internal/textfile", "internal/threads", "internal/tsm",
}

// groups lists the packages that implement the subcommands of claviger. A group of commands is no library: only
// cmd/claviger may import one, whatever "may" says. What two groups share belongs in a package below both.
var groups = []string{
	"cmd/claviger/internal/adminapi",
	"cmd/claviger/internal/app", "cmd/claviger/internal/attest", "cmd/claviger/internal/audit", "cmd/claviger/internal/backup",
	"cmd/claviger/internal/cluster", "cmd/claviger/internal/collateral", "cmd/claviger/internal/console",
	"cmd/claviger/internal/dev", "cmd/claviger/internal/evidence", "cmd/claviger/internal/firmware",
	"cmd/claviger/internal/fn", "cmd/claviger/internal/guest", "cmd/claviger/internal/here",
	"cmd/claviger/internal/key", "cmd/claviger/internal/log", "cmd/claviger/internal/measure",
	"cmd/claviger/internal/operate", "cmd/claviger/internal/policy", "cmd/claviger/internal/quote",
	"cmd/claviger/internal/repair", "cmd/claviger/internal/secret", "cmd/claviger/internal/store",
	"cmd/claviger/internal/guestimage", "cmd/claviger/internal/guestlogs", "cmd/claviger/internal/manpage",
	"cmd/claviger/internal/recovery",
}

// splitGroups lists the groups that consist of several packages. The packages of one group may import each other.
var splitGroups = [][]string{
	{"cmd/claviger/internal/cluster", "cmd/claviger/internal/operate", "cmd/claviger/internal/recovery"},
	{"cmd/claviger/internal/guestimage", "cmd/claviger/internal/guestlogs"},
}

// servers lists the modules that only the daemons need. They are slow to compile and to link.
var servers = []string{"github.com/hashicorp/raft", "github.com/tetratelabs/wazero", "github.com/jackc/pgx"}

// clients lists the packages that must not depend on servers, not even through other packages.
var clients = []string{
	"cmd/claviger/internal/gate", "cmd/claviger/internal/admin", "cmd/claviger/internal/adminapi",
	"cmd/claviger/internal/audit", "cmd/claviger/internal/key", "cmd/claviger/internal/policy",
	"cmd/claviger/internal/repair", "cmd/claviger/internal/secret",
}

// groupRule returns the rule for a package of subcommands, or for one of the libraries below them. It may import the module's
// libraries, the simulators, the helpers of the command line, and the packages in others.
func groupRule(others ...string) rule {
	return rule{may: append([]string{
		"*", "cmd/claviger/internal/connect", "cmd/claviger/internal/files",
		"cmd/claviger/internal/access", "internal/buildmatch", "cmd/claviger/internal/gate",
		"cmd/claviger/internal/journal", "cmd/claviger/internal/jsonlines", "cmd/internal/cli",
		"cmd/internal/config", "cmd/internal/userinput", "cmd/claviger/internal/admin",
		"cmd/claviger/internal/registers", "cmd/claviger/internal/clusterfolder", "cmd/claviger/internal/minimums",
		"cmd/claviger/internal/exceptions",
	}, others...), sim: true}
}

// importTable has the rule of each package.
var importTable = map[string]rule{
	"internal/canonical":             {pure: true},
	"internal/durable":               {},
	"internal/startcheck":            {},
	"internal/tcp":                   {},
	"internal/exchange":              {may: []string{"internal/httpserver"}},
	"internal/keyupdate":             {},
	"internal/logqueue":              {},
	"internal/heappace":              {},
	"internal/framing":               {pure: true},
	"internal/handover":              {pure: true, may: []string{"internal/canonical"}},
	"internal/remedy":                {pure: true},
	"internal/textfile":              {pure: true},
	"internal/period":                {pure: true},
	"internal/lazyregexp":            {pure: true},
	"cmd/claviger/internal/dotenv":   {may: []string{"internal/textfile"}},
	"internal/statefile":             {pure: true},
	"kds/api/releasedtest":           {},
	"internal/revision/revisiontest": {},
	"internal/revision":              {pure: true},
	"internal/strictjson":            {pure: true},
	"internal/backup":                {may: []string{"enclave/persist", "kds/api"}},
	"internal/bundle":                {},
	"internal/python":                {},
	"internal/python/pack":           {may: []string{"internal/python"}},
	"internal/python/pythontest":     {may: []string{"internal/python"}},
	"internal/interrupt":             {},
	"internal/monotonic":             {},
	"internal/padded":                {},
	"internal/pause":                 {},
	"internal/keyedlock":             {},
	"internal/await":                 {},
	"internal/redact":                {},
	"internal/register":              {pure: true},
	"internal/cache":                 {pure: true},
	"internal/threads":               {},
	"internal/threads/threadstest":   {},
	"internal/buildinfo":             {pure: true},
	"internal/httpserver":            {},
	"internal/testing/evidence":      {},
	"internal/testing/testtier":      {},
	"internal/testing/testtier/tier": {may: []string{"internal/testing/testtier"}},
	"internal/testing/graminetest":   {may: []string{"enclave"}},
	"internal/testing/fakenitro":     {may: []string{"enclave"}},
	"internal/testing/formatvectors": {may: []string{"enclave/secret", "kds/api", "kds/derive"}},
	"internal/testing/fakevm":        {may: []string{"*", "internal/platform", "internal/testing/fakenitro"}, sim: true},
	"internal/testing/faulttest":     {},
	"internal/testing/egotest":       {may: []string{"attest", "internal/oereport"}, sim: true},
	"cmd/claviger/internal/history": {may: []string{
		"cmd/claviger/internal/access", "cmd/claviger/internal/journal", "kds/api", "kds/govern", "kds/state",
	}},
	"cmd/claviger/internal/access":      {may: []string{"attest", "internal/buildmatch", "kds/govern"}},
	"internal/buildmatch":               {may: []string{"attest", "internal/refusal", "kds/api", "kds/govern"}},
	"cmd/claviger/internal/gcefirmware": {pure: true, random: true},
	"internal/testing/firmwaretest":     {pure: true},
	"internal/testing/processtest":      {},
	"internal/testing/imagetest":        {may: []string{"internal/testing/firmwaretest", "internal/testing/harness"}},
	"internal/testing/markdowntest":     {},
	"internal/testing/harness":          {may: []string{"internal/testing/processtest", "kds/node/nodetest"}},
	"internal/testing/clonetest":        {may: []string{"enclave/persist", "enclave/persist/persisttest", "enclave/secret"}},
	"internal/testing/swtpmtest":        {},
	"internal/testing/ratiotest":        {},
	"internal/testing/commandtest":      {},
	"internal/cors":                     {},
	"internal/gateway":                  {may: []string{"internal/redact"}},
	"internal/batch":                    {},
	"internal/tsm":                      {},
	"internal/platform": {may: []string{
		"attest", "internal/paste", "attest/pcs", "attest/ratls", "attest/snp", "enclave", "enclave/awsnitro",
		"enclave/azurevm", "enclave/ego", "enclave/secret", "enclave/snpguest", "enclave/tdxguest",
		"internal/platform/addressbook", "internal/platform/clusterfile", "kds/api",
	}},
	"internal/vsock": {may: []string{
		"enclave", "internal/platform", "internal/platform/clusterfile",
	}},
	"cmd/internal/guest/gramine":    {may: []string{"attest", "attest/sgx", "enclave", "enclave/secret"}},
	"internal/platform/addressbook": {may: []string{"kds/api"}},
	"internal/refusal":              {may: []string{"attest", "attest/pck", "attest/snp", "kds/api", "policy"}},
	"internal/workload":             {may: []string{"internal/refusal", "internal/workload/workloadkeys", "kds/api", "kds/client"}},
	"internal/workload/outage":      {may: []string{"kds/api", "internal/readiness", "internal/refusal", "internal/workload"}},
	"internal/workload/holder": {may: []string{
		"attest/ratls", "enclave", "enclave/seal", "internal/platform", "internal/platform/addressbook", "internal/refusal",
		"internal/workload/workloadkeys", "kds/api", "kds/client", "policy",
	}},
	"internal/workload/stores": {may: []string{
		"enclave/persist", "enclave/secret", "internal/backup", "internal/workload/admission",
		"internal/workload/workloadkeys", "kds/api", "kds/client",
	}},
	"internal/workload/admission": {may: []string{
		"attest", "enclave", "internal/buildmatch", "internal/workload/workloadkeys", "internal/refusal", "kds/api", "kds/govern", "policy",
	}},
	"internal/workload/blobkey": {may: []string{"enclave/secret", "kds/api"}},
	"internal/workload/blobs": {may: []string{
		"enclave/seal", "enclave/secret", "internal/workload", "internal/workload/blobkey", "internal/workload/keyroot",
		"internal/workload/workloadkeys", "internal/refusal", "kds/api", "kds/client",
	}},

	".": {may: []string{"enclave/seal", "internal/sealing", "internal/sealing/pinned"}},
	"internal/keypair": {may: []string{
		"enclave/seal", "enclave/secret", "internal/refusal", "internal/workload/holder", "internal/workload/workloadkeys",
		"kds/api", "kds/client",
	}},
	"internal/sealing": {may: []string{
		"attest/ratls", "enclave/seal", "enclave/secret", "internal/keypair",
		"internal/workload", "internal/workload/blobkey", "internal/workload/blobs", "internal/workload/holder",
		"internal/workload/workloadkeys", "internal/platform", "internal/refusal", "kds/api", "kds/client", "kds/derive",
	}},
	"internal/sealing/pinned": {may: []string{
		"internal/workload/holder", "internal/platform", "internal/platform/clusterfile", "internal/refusal",
		"internal/sealing", "internal/workload/startup", "kds/client",
	}},
	"internal/workload/startup": {may: []string{
		"attest/ratls", "enclave", "internal/workload/admission", "internal/workload/holder", "internal/platform",
		"internal/platform/clusterfile", "internal/vsock", "kds/api", "kds/client", "policy",
	}, sim: true}, // the build tags ego and nosim leave the simulator out

	"internal/workload/workloadkeys":                  {may: []string{"enclave/secret", "kds/api", "kds/client"}},
	"internal/workload/workloadkeys/workloadkeystest": {may: []string{"enclave/secret", "internal/workload/workloadkeys", "kds/api"}},
	"internal/workload/keyroot":                       {may: []string{"enclave/secret", "kds/api"}},

	"attest": {may: []string{
		"internal/azure", "attest/internal/dcap", "attest/nitro", "attest/pck", "attest/sgx", "attest/snp",
		"attest/tcb", "attest/tdx",
	}, pure: true},
	"attest/internal/dcap":  {pure: true},
	"attest/snp":            {pure: true},
	"attest/nitro":          {pure: true},
	"internal/azure":        {may: []string{"attest/snp"}, pure: true},
	"internal/measure":      {may: []string{"internal/measure/grub"}, pure: true},
	"internal/measure/grub": {pure: true},
	"attest/sgx":            {may: []string{"attest/internal/dcap"}, pure: true},
	"attest/tdx":            {may: []string{"attest/internal/dcap"}, pure: true},
	"attest/pck":            {pure: true},
	"attest/tcb":            {pure: true},
	"internal/paste":        {may: []string{"attest", "attest/nitro", "internal/oereport"}, pure: true},
	"attest/pcs":            {may: []string{"attest", "internal/paste", "attest/snp", "internal/threads"}},
	"attest/ear":            {may: []string{"attest", "attest/snp", "internal/strictjson"}},
	"internal/oereport":     {pure: true},
	"attest/ratls":          {may: []string{"attest", "internal/oereport"}},
	"attest/vectortest":     {},
	"attest/simpki": {may: []string{
		"attest", "internal/azure", "attest/pck", "attest/sgx", "attest/snp", "attest/tcb", "attest/tdx",
	}},
	"attest/simpki/pcsserver": {may: []string{"attest", "attest/simpki"}},

	"cmd/internal/userinput": {may: []string{"cmd/internal/cli", "kds/api", "policy"}},
	"internal/readiness":     {},
	"enclave/internal/queue": {},

	"internal/tdattributes": {pure: true},

	"policy": {may: []string{"internal/azure", "attest/snp", "attest"}, pure: true},

	"kds": {may: []string{
		"attest", "attest/ear", "internal/nodepolicy", "internal/oereport", "enclave/secret", "internal/refusal", "kds/api", "kds/derive",
		"kds/evidence", "kds/govern", "kds/internal/authority", "kds/internal/rootsecrets", "kds/state",
		"internal/verdict", "policy",
	}},
	"kds/api":     {pure: true},
	"kds/derive":  {may: []string{"enclave/secret"}, pure: true},
	"kds/state":   {may: []string{"kds/api", "kds/derive", "kds/govern"}, pure: true},
	"kds/govern":  {may: []string{"attest", "policy", "kds/api", "kds/derive"}, pure: true},
	"kds/httpapi": {may: []string{"kds/api", "internal/readiness", "attest/ratls"}},
	"kds/client": {may: []string{
		"attest", "attest/ear", "attest/ratls", "enclave/secret", "internal/platform/addressbook",
		"internal/platform/clusterfile", "internal/refusal", "internal/verdict", "kds/api", "kds/derive", "kds/govern", "policy",
	}},
	"kds/tiles": {may: []string{"kds/api"}},
	"kds/node":  {may: []string{"*"}},

	"kds/internal/rootsecrets": {may: []string{"enclave/secret", "kds/api", "kds/derive", "kds/state"}, pure: true, random: true},

	"kds/internal/authority": {may: []string{"enclave/secret", "kds/api"}, pure: true},
	"kds/node/nodetest":      {},
	"kds/govern/governtest":  {may: []string{"kds/api", "kds/govern"}},
	"kds/evidence": {may: []string{
		"attest", "attest/pck", "attest/snp", "internal/nodepolicy", "kds/api", "kds/state", "policy",
	}},
	"kds/node/internal/disk":  {may: []string{"kds/api"}},
	"kds/node/internal/frame": {may: []string{"kds/api"}},
	"internal/ceremony": {may: []string{
		"attest", "internal/nodepolicy", "kds", "kds/api", "kds/evidence", "raftstore/archive/file",
	}},
	"internal/prune":      {may: []string{"kds/api", "raftstore/archive/remote"}},
	"internal/nodepolicy": {may: []string{"attest", "attest/snp", "kds/api", "policy"}, pure: true},
	"internal/verdict":    {may: []string{"attest", "internal/nodepolicy", "kds/api", "policy"}, pure: true},
	"kds/node/internal/recovery": {may: []string{
		"attest", "attest/ratls", "enclave/secret", "internal/ceremony", "internal/nodepolicy", "kds", "kds/api",
		"kds/node/internal/frame", "kds/node/internal/replay", "kds/node/internal/survivor",
		"kds/node/internal/wrapped", "kds/state", "raftstore", "raftstore/archive/file", "raftstore/history",
	}},
	"kds/node/internal/replay": {may: []string{"kds/api", "kds/state", "raftstore", "raftstore/history"}},
	"kds/node/internal/survivor": {may: []string{
		"kds/api", "kds/node/internal/frame", "raftstore", "raftstore/history",
	}},
	"kds/node/internal/wrapped": {may: []string{"kds", "kds/api", "raftstore/archive/file"}},

	"raftstore":                     {may: []string{"enclave/secret"}},
	"raftstore/history":             {may: []string{"raftstore", "enclave/secret"}},
	"raftstore/stock":               {},
	"raftstore/archive/file":        {may: []string{"raftstore"}},
	"raftstore/archive/bolt":        {may: []string{"raftstore"}},
	"raftstore/archive/remote":      {may: []string{"raftstore"}},
	"raftstore/raftstoretest":       {may: []string{"internal/testing/faulttest", "raftstore"}},
	"raftstore/archive/archivetest": {may: []string{"raftstore", "raftstore/raftstoretest", "enclave/secret"}},

	"enclave":                    {may: []string{"enclave/secret"}},
	"enclave/secret":             {pure: true, random: true},
	"enclave/internal/stream":    {pure: true},
	"enclave/internal/fairqueue": {},
	"enclave/snpguest": {may: []string{
		"attest", "attest/snp", "enclave", "enclave/internal/queue", "enclave/secret", "internal/tsm",
	}},
	"enclave/azurevm": {may: []string{
		"attest", "internal/azure", "attest/snp", "enclave", "enclave/internal/queue", "enclave/secret",
		"enclave/tdxguest", "internal/tsm",
	}},
	"enclave/awsnitro": {may: []string{
		"attest", "attest/snp", "enclave", "enclave/internal/queue", "enclave/secret", "internal/tsm",
	}},
	"enclave/ego": {may: []string{
		"internal/oereport", "enclave", "enclave/internal/queue", "enclave/secret", "internal/threads",
	}},
	"enclave/tdxguest": {may: []string{
		"enclave", "enclave/internal/queue", "enclave/secret", "internal/tsm",
	}},
	"enclave/sim": {may: []string{
		"attest", "internal/azure", "attest/nitro", "attest/sgx", "attest/snp", "attest/tdx", "enclave",
		"enclave/internal/queue", "enclave/secret", "internal/strictjson",
	}, sim: true},
	"enclave/attested":     {may: []string{"attest", "attest/nitro", "internal/strictjson", "internal/verdict", "policy"}},
	"enclave/mailbox":      {may: []string{"enclave/mail", "enclave/mailbox/wire", "enclave/persist"}},
	"enclave/mailbox/wire": {pure: true},
	"enclave/webhost":      {may: []string{"enclave/attested", "enclave/mail", "enclave/mailbox"}},
	"enclave/webhost/client": {may: []string{
		"attest", "enclave/attested", "enclave/mail", "enclave/mailbox/wire", "kds/api", "kds/client", "policy",
	}},
	"enclave/mail": {may: []string{"enclave/internal/stream", "enclave/secret"}},
	"enclave/persist": {may: []string{
		"enclave/persist/internal/space", "enclave/persist/internal/tree", "enclave/persist/internal/v1",
		"enclave/secret",
	}},
	"enclave/persist/internal/v1/v1test": {may: []string{"enclave/secret"}},
	"enclave/persist/internal/v1":        {may: []string{"enclave/secret"}},
	"enclave/persist/internal/space":     {pure: true},
	"enclave/persist/internal/tree":      {pure: true},
	"enclave/seal": {may: []string{
		"attest", "enclave", "enclave/internal/stream", "enclave/secret", "internal/workload/blobkey",
		"internal/workload/keyroot", "internal/refusal", "kds/api", "policy",
	}},
	"enclave/persist/persisttest": {may: []string{"enclave/persist"}},
	"enclave/functions": {may: []string{
		"enclave/functions/client", "enclave/functions/egress", "enclave/functions/engine", "internal/workload",
		"enclave/functions/internal/catalog", "enclave/functions/internal/engineapi",
		"enclave/functions/internal/frames", "enclave/functions/internal/keyring",
		"enclave/functions/internal/lastdeploy", "enclave/functions/internal/project",
		"enclave/functions/internal/records", "enclave/functions/internal/site",
		"enclave/functions/internal/status", "enclave/functions/internal/wire", "enclave/mail",
		"enclave/persist", "enclave/secret", "internal/backup", "internal/workload/stores",
		"internal/workload/workloadkeys", "kds/api",
	}},
	"enclave/functions/engine": {may: []string{
		"enclave/functions/engine/internal/aot", "enclave/functions/engine/internal/jsmodule",
		"enclave/functions/internal/locale", "enclave/functions/internal/meter", "enclave/functions/internal/pattern",
		"enclave/functions/internal/webcrypto", "enclave/functions/internal/weburl",
		"enclave/functions/internal/engineapi", "enclave/functions/internal/wasi", "enclave/internal/fairqueue",
		"internal/python",
	}},
	"enclave/functions/internal/locale":    {},
	"enclave/functions/internal/meter":     {},
	"enclave/functions/internal/pattern":   {},
	"enclave/functions/internal/webcrypto": {},
	"enclave/functions/internal/weburl":    {},
	"enclave/functions/egress": {may: []string{
		"enclave/functions/engine", "enclave/functions/internal/weburl", "enclave/functions/internal/allowlist",
		"enclave/internal/fairqueue", "enclave/internal/queue",
	}},

	"enclave/functions/internal/allowlist":       {pure: true},
	"enclave/functions/engine/internal/aot":      {may: []string{"enclave/functions/engine/internal/aot/code"}},
	"enclave/functions/engine/internal/aot/code": {},
	"enclave/functions/engine/internal/aot/generate": {may: []string{
		"enclave/functions/engine/internal/aot", "enclave/functions/engine/internal/jsmodule",
	}},
	"enclave/functions/engine/internal/jsmodule": {may: []string{"enclave/functions/internal/meter"}},

	"enclave/functions/internal/engineapi": {pure: true},
	"enclave/functions/internal/wasi":      {},
	"enclave/functions/internal/wasmtest":  {},
	"enclave/functions/internal/callers":   {may: []string{"enclave/functions/internal/wire"}},
	"enclave/functions/internal/catalog": {may: []string{
		"enclave/functions/internal/keyring", "enclave/functions/internal/records",
		"enclave/functions/internal/wire", "enclave/persist", "internal/backup", "internal/workload/stores",
		"internal/workload/workloadkeys",
	}},
	"enclave/functions/internal/frames": {may: []string{"enclave/functions/internal/wire"}},
	"enclave/functions/internal/history": {may: []string{
		"enclave/functions/internal/keyring", "enclave/functions/internal/wire", "enclave/persist",
	}},
	"enclave/functions/internal/keyring": {may: []string{
		"enclave/functions/internal/wire", "enclave/mail", "enclave/secret", "internal/workload/workloadkeys", "kds/api",
	}},
	"enclave/functions/internal/lastdeploy": {may: []string{
		"enclave/functions/internal/wire", "enclave/persist", "internal/workload/stores",
	}},
	"enclave/functions/internal/project": {may: []string{
		"internal/refusal",
		"enclave/functions/egress", "enclave/functions/engine", "enclave/functions/internal/callers",
		"enclave/functions/internal/catalog", "enclave/functions/internal/engineapi",
		"enclave/functions/internal/history", "enclave/functions/internal/keyring",
		"enclave/functions/internal/lastdeploy", "enclave/functions/internal/records",
		"enclave/functions/internal/site", "enclave/functions/internal/status",
		"enclave/functions/internal/transfer", "enclave/functions/internal/wire", "enclave/internal/fairqueue",
		"enclave/persist", "enclave/secret", "internal/workload/stores", "internal/workload/workloadkeys",
		"internal/python", "kds/api",
	}},
	"enclave/functions/internal/records": {may: []string{"enclave/functions/internal/wire", "enclave/persist"}},
	"enclave/functions/internal/site": {may: []string{
		"enclave/functions/internal/catalog", "enclave/functions/internal/keyring",
		"enclave/functions/internal/records", "enclave/functions/internal/status",
		"enclave/functions/internal/wire", "enclave/persist", "internal/workload/stores",
	}},
	"enclave/functions/internal/status": {may: []string{"enclave/functions/internal/wire"}},
	"enclave/functions/internal/transfer": {may: []string{
		"enclave/functions/internal/history", "enclave/functions/internal/records",
		"enclave/functions/internal/wire", "enclave/persist",
	}},
	"enclave/functions/internal/wire": {may: []string{
		"enclave/functions/internal/allowlist", "enclave/functions/internal/engineapi", "enclave/mail",
		"internal/python",
	}},
	"enclave/functions/client": {may: []string{
		"attest", "enclave/functions/internal/engineapi", "enclave/functions/internal/frames",
		"enclave/functions/internal/wire", "enclave/mail", "kds/api", "kds/client", "policy",
	}},

	"enclave/files":                         {may: []string{"enclave/persist"}},
	"enclave/app":                           {may: []string{"*"}},
	"enclave/app/apptest":                   {may: []string{"*", "internal/sim/simcluster"}, sim: true},
	"enclave/persist/postgres":              {may: []string{"enclave/persist"}},
	"enclave/persist/postgres/postgrestest": {},

	"cmd/internal/config":           {},
	"internal/platform/clusterfile": {may: []string{"kds/api"}},
	"cmd/internal/cli":              {may: []string{"attest", "policy", "kds/api"}},
	"cmd/internal/cli/clitest":      {may: []string{"cmd/internal/cli", "internal/testing/commandtest"}},
	"cmd/internal/daemon":           {may: []string{"*", "cmd/internal/cli", "cmd/internal/config"}},
	"cmd/internal/kdsd": {may: []string{
		"*", "cmd/internal/cli", "cmd/internal/config", "cmd/internal/daemon", "cmd/internal/manage",
		"cmd/internal/manageapi", "internal/platform/clusterfile",
	}},
	"cmd/internal/fnd": {may: []string{
		"*", "cmd/internal/cli", "cmd/internal/config", "cmd/internal/daemon", "cmd/internal/manage",
		"cmd/internal/manageapi", "internal/platform/clusterfile",
	}},
	"cmd/internal/timeservers": {},
	"cmd/internal/manage": {may: []string{
		"attest", "internal/paste", "attest/pcs", "attest/ratls", "cmd/internal/manageapi",
		"cmd/internal/timeservers", "internal/platform", "internal/platform/clusterfile", "internal/readiness",
		"kds/api",
	}},
	"cmd/internal/manageapi":  {may: []string{"kds/api"}},
	"cmd/internal/clearshare": {may: []string{"cmd/internal/kdsd", "kds"}},
	"cmd/internal/luks":       {may: []string{"enclave/secret", "kds/api"}},
	"cmd/internal/agent": {may: []string{
		"enclave/secret", "internal/workload", "internal/workload/workloadkeys", "internal/refusal", "internal/sealing", "kds/api", "kds/client",
	}},
	"cmd/internal/agent/agentenv": {},
	"cmd/internal/agent/sealapi":  {may: []string{"cmd/internal/agent", "enclave/seal", "internal/sealing"}},
	"cmd/internal/agent/vault": {may: []string{
		"cmd/internal/agent", "cmd/internal/agent/sealapi", "enclave/secret", "internal/workload", "kds/api", "kds/govern",
	}},
	"cmd/internal/guest": {may: []string{
		"*", "cmd/internal/agent", "cmd/internal/agent/agentenv", "cmd/internal/agent/files", "cmd/internal/agent/renewal",
		"cmd/internal/agent/spiffe", "cmd/internal/agent/svid", "cmd/internal/agent/vault", "cmd/internal/cli",
		"cmd/internal/config", "cmd/internal/daemon", "cmd/internal/luks", "cmd/internal/userinput",
		"cmd/internal/guest/gramine",
		"cmd/internal/container", "cmd/internal/container/launcher", "cmd/internal/container/logserver",
	}},
	"internal/sim/simworld":   {may: []string{"*"}, sim: true},
	"internal/sim/simcluster": {may: []string{"*", "internal/sim/simworld"}, sim: true},
	"cmd/internal/simsite": {may: append([]string{
		"*", "internal/nodepolicy", "internal/sealing", "internal/sealing/pinned", "internal/sim/simworld", "internal/sim/simcluster",
	}, shared...), sim: true},

	"cmd/internal/egoguest": {may: append([]string{"*"}, shared...)},

	"cmd/internal/agent/svid":    {may: []string{"kds/client"}},
	"cmd/internal/agent/renewal": {may: []string{"cmd/internal/agent", "cmd/internal/agent/svid", "kds/api"}},
	"cmd/internal/agent/spiffe": {may: []string{
		"cmd/internal/agent", "cmd/internal/agent/renewal", "cmd/internal/agent/svid",
	}},
	"cmd/internal/agent/files": {may: []string{
		"cmd/internal/agent", "cmd/internal/agent/renewal", "cmd/internal/agent/svid", "kds/api", "kds/client",
	}},
	"cmd/internal/agent/agenttest": {may: []string{"*", "cmd/internal/agent", "internal/sim/simcluster"}, sim: true},

	"cmd/claviger":                    {may: append([]string{"cmd/claviger/internal/connect", "cmd/internal/cli", "*", "internal/sim/simworld"}, groups...), sim: true},
	"cmd/claviger/internal/jsonlines": {may: []string{"cmd/internal/cli"}},
	"cmd/claviger/internal/files": {may: []string{
		"attest", "internal/paste", "cmd/internal/cli", "kds/api", "kds/govern",
	}},
	"cmd/claviger/internal/connect":       {may: []string{"*", "cmd/internal/cli", "cmd/internal/manageapi", "cmd/internal/userinput"}, sim: true},
	"cmd/claviger/internal/registers":     {may: []string{"*", "cmd/claviger/internal/connect", "cmd/internal/cli"}},
	"cmd/claviger/internal/clusterfolder": {may: []string{"cmd/internal/manageapi", "kds/api"}},
	"cmd/claviger/internal/minimums": {may: []string{
		"cmd/claviger/internal/clusterfolder", "cmd/claviger/internal/connect", "cmd/internal/cli", "cmd/internal/manageapi",
		"internal/platform/clusterfile", "kds/api",
	}},
	"cmd/claviger/internal/exceptions": groupRule(),
	"cmd/claviger/internal/collateral": groupRule("cmd/claviger/internal/verification"),
	"cmd/claviger/internal/firmware":   groupRule("cmd/claviger/internal/endorsement"),
	"cmd/claviger/internal/quote":      groupRule("cmd/claviger/internal/verification"),

	"cmd/claviger/internal/clusterspec": groupRule(
		"cmd/claviger/internal/endorsement", "cmd/claviger/internal/machines", "cmd/internal/fnd", "cmd/internal/kdsd",
		"cmd/internal/manage", "cmd/internal/manageapi", "cmd/internal/timeservers",
	),
	"cmd/claviger/internal/snapshot": groupRule(
		"cmd/claviger/internal/clusterspec", "cmd/internal/clearshare", "cmd/internal/manageapi",
	),
	"cmd/claviger/internal/operate": groupRule(
		"cmd/claviger/internal/clusteradmin", "cmd/claviger/internal/nodesetup", "cmd/claviger/internal/machines",
		"cmd/claviger/internal/cluster", "cmd/claviger/internal/clusterspec",
		"cmd/claviger/internal/clusterstatus", "cmd/claviger/internal/snapshot", "cmd/internal/manageapi",
		"cmd/claviger/internal/recovery", "cmd/internal/manage", "cmd/internal/timeservers",
	),
	"cmd/claviger/internal/recovery": groupRule(
		"cmd/claviger/internal/clusteradmin", "cmd/claviger/internal/nodesetup",
		"cmd/claviger/internal/clusterspec", "cmd/claviger/internal/clusterstatus",
		"cmd/claviger/internal/machines", "cmd/claviger/internal/snapshot", "cmd/claviger/internal/verification",
		"cmd/internal/clearshare", "cmd/internal/kdsd", "cmd/internal/manageapi",
	),

	"cmd/claviger/internal/clusterstatus": groupRule(
		"cmd/claviger/internal/machines", "cmd/claviger/internal/verification",
	),

	"cmd/claviger/internal/machines": groupRule(),

	"cmd/claviger/internal/clusteradmin": groupRule(
		"cmd/claviger/internal/clusterspec", "cmd/claviger/internal/clusterstatus", "cmd/claviger/internal/endorsement",
		"cmd/claviger/internal/machines",
	),
	"cmd/claviger/internal/nodesetup": groupRule(
		"cmd/claviger/internal/clusteradmin", "cmd/claviger/internal/clusterspec", "cmd/claviger/internal/clusterstatus",
		"cmd/claviger/internal/machines", "cmd/claviger/internal/snapshot", "cmd/claviger/internal/verification",
		"cmd/internal/kdsd", "cmd/internal/manageapi",
	),
	"cmd/claviger/internal/cluster": groupRule(
		"cmd/claviger/internal/clusteradmin", "cmd/claviger/internal/nodesetup",
		"cmd/claviger/internal/clusterspec", "cmd/claviger/internal/clusterstatus",
		"cmd/claviger/internal/endorsement", "cmd/claviger/internal/machines", "cmd/claviger/internal/snapshot",
		"cmd/claviger/internal/verification", "cmd/internal/kdsd", "cmd/internal/manageapi",
	),
	"cmd/claviger/internal/gate": groupRule("cmd/claviger/internal/history"),
	"cmd/claviger/internal/admin": groupRule(
		"cmd/claviger/internal/clusterstatus", "cmd/claviger/internal/endorsement",
	),
	"cmd/claviger/internal/policy": groupRule(
		"cmd/claviger/internal/approval", "cmd/claviger/internal/clusterstatus", "cmd/claviger/internal/endorsement",
		"cmd/claviger/internal/history", "cmd/claviger/internal/verification",
	),

	"cmd/claviger/internal/approval":     groupRule(),
	"cmd/claviger/internal/audittrail":   groupRule("cmd/claviger/internal/history"),
	"cmd/claviger/internal/devpolicy":    groupRule(),
	"cmd/claviger/internal/endorsement":  groupRule("cmd/claviger/internal/gcefirmware"),
	"cmd/claviger/internal/prediction":   groupRule(),
	"cmd/claviger/internal/secretadmin":  groupRule("cmd/claviger/internal/dotenv", "cmd/internal/container"),
	"cmd/claviger/internal/fnsettings":   {may: []string{"cmd/internal/cli", "enclave/functions/client"}},
	"cmd/claviger/internal/verification": groupRule(),

	"cmd/claviger/internal/journal": {may: []string{"*", "cmd/internal/cli"}},
	"cmd/claviger/internal/repair": groupRule(
		"cmd/claviger/internal/clusterstatus", "cmd/claviger/internal/history",
	),
	"cmd/claviger/internal/backup": groupRule("cmd/internal/manageapi"),
	"cmd/claviger/internal/console": groupRule(
		"cmd/claviger/internal/audittrail", "cmd/claviger/internal/clusterspec", "cmd/claviger/internal/clusterstatus",
		"cmd/claviger/internal/history", "cmd/claviger/internal/secretadmin", "cmd/claviger/internal/verification",
	),
	"cmd/claviger/internal/key": groupRule(
		"cmd/claviger/internal/approval", "cmd/claviger/internal/clusterstatus",
	),
	"cmd/claviger/internal/secret":   groupRule("cmd/claviger/internal/secretadmin"),
	"cmd/claviger/internal/store":    groupRule(),
	"cmd/claviger/internal/attest":   groupRule("cmd/claviger/internal/verification"),
	"cmd/claviger/internal/evidence": groupRule("cmd/claviger/internal/verification"),
	"cmd/claviger/internal/here":     groupRule(),
	"cmd/claviger/internal/log":      groupRule("cmd/claviger/internal/clusterstatus"),
	"cmd/claviger/internal/audit":    groupRule("cmd/claviger/internal/audittrail"),
	"cmd/claviger/internal/measure":  groupRule("cmd/claviger/internal/prediction"),
	"cmd/claviger/internal/adminapi": groupRule(
		"cmd/claviger/internal/audittrail", "cmd/claviger/internal/loopback", "cmd/claviger/internal/secretadmin",
	),
	"cmd/claviger/internal/fn/download": {may: []string{"internal/python", "internal/buildinfo"}},
	"cmd/claviger/internal/fn": groupRule(
		"cmd/claviger/internal/fn/download",
		"cmd/claviger/internal/dotenv", "cmd/claviger/internal/fnsettings", "cmd/claviger/internal/loopback",
		"cmd/claviger/internal/proxy", "cmd/internal/simsite",
	),
	"cmd/claviger/internal/manpage":   {may: []string{"cmd/internal/cli"}},
	"cmd/claviger/internal/loopback":  {may: []string{"cmd/internal/cli"}},
	"cmd/claviger/internal/proxy":     {may: []string{"cmd/claviger/internal/loopback", "cmd/internal/cli", "enclave/functions/client"}},
	"cmd/claviger/internal/guestlogs": groupRule("cmd/internal/container", "cmd/internal/container/logapi"),
	"cmd/claviger/internal/guestimage": groupRule(
		"cmd/claviger/internal/clusteradmin", "cmd/claviger/internal/compose", "cmd/claviger/internal/devpolicy",
		"cmd/claviger/internal/guestlogs", "cmd/claviger/internal/history", "cmd/claviger/internal/prediction",
		"cmd/claviger/internal/secretadmin", "cmd/claviger/internal/secretscan", "cmd/internal/container",
	),
	"cmd/claviger/internal/compose": {may: []string{"cmd/claviger/internal/compose/images", "cmd/claviger/internal/dotenv", "cmd/claviger/internal/files",
		"cmd/claviger/internal/secretscan", "cmd/internal/container", "kds/api", "kds/govern"}},
	"cmd/claviger/internal/compose/images": {may: []string{"cmd/claviger/internal/secretscan"}},
	"cmd/claviger/internal/secretscan":     {},
	"cmd/internal/container":               {may: []string{"kds/api"}},
	"cmd/internal/container/logapi":        {may: []string{"cmd/internal/manageapi"}},
	"cmd/internal/container/logserver":     {may: []string{"cmd/internal/container", "cmd/internal/container/logapi", "kds/govern"}},
	"cmd/internal/container/launcher":      {may: []string{"cmd/internal/agent/agentenv", "cmd/internal/container"}},
	"deploy":                               {},
	"deploy/inventory":                     {},
	"cmd/claviger/internal/dev": groupRule(
		"cmd/claviger/internal/devpolicy", "cmd/claviger/internal/fnsettings", "cmd/claviger/internal/gcefirmware",
		"cmd/claviger/internal/verification", "cmd/internal/daemon", "cmd/internal/simsite",
	),
	"cmd/claviger/internal/app":      groupRule("cmd/claviger/internal/devpolicy"),
	"cmd/claviger/internal/guest":    groupRule("cmd/internal/guest"),
	"cmd/clavigerd":                  {may: append([]string{"*"}, shared...)},
	"cmd/claviger-fn":                {may: append([]string{"*"}, shared...)},
	"cmd/internal/manage/managetest": {may: []string{"cmd/internal/manageapi"}},
	"cmd/claviger-init":              {may: []string{"cmd/internal/timeservers"}},
	"cmd/claviger-guest":             {may: append([]string{"*", "cmd/internal/guest"}, shared...)},
	"cmd/claviger-guest/inprocess":   {may: []string{"cmd/internal/cli", "cmd/internal/guest", "internal/platform"}},
	"cmd/clavigerd-sim": {may: []string{
		"cmd/internal/cli", "cmd/internal/kdsd", "cmd/internal/simnode",
	}},
	"cmd/internal/simnode": {may: append([]string{"*", "cmd/internal/clearshare", "internal/sim/simworld"}, shared...), sim: true},
	"cmd/claviger-fn-sim":  {may: append([]string{"*", "internal/sim/simworld"}, shared...), sim: true},
	"cmd/claviger-archive": {may: []string{
		"cmd/internal/cli", "cmd/internal/daemon", "raftstore", "raftstore/archive/bolt",
		"raftstore/archive/file", "raftstore/archive/remote",
	}},
	"examples/age":                {may: []string{"examples/age/internal/proof"}},
	"examples/age/function":       {may: []string{"examples/age/internal/proof"}},
	"examples/age/internal/proof": {},
	"examples/conclavepass":       {may: []string{"*"}, sim: true},
	"cmd/internal/inputstest":     {},
	"cmd/internal/starttest":      {},
	"integration":                 {},
	"integration/benchmarks":      {},
	"integration/chaos":           {},
	"integration/cluster":         {},
	"integration/deployment":      {},
	"integration/hosts":           {},
	"integration/lifecycle":       {},
	"integration/manual":          {},
	"integration/repository":      {},
	"integration/packages":        {},
	"integration/typescript":      {},
	"integration/aws":             {},
	"integration/docker":          {},
	"integration/ego":             {},
	"integration/images":          {},
	"integration/size":            {},
	"integration/typecheck":       {},

	// The fixtures of the integration suites.
	"integration/internal/benchtest":    {},
	"integration/internal/browsertest":  {may: []string{"*", "integration/internal/repo"}},
	"integration/internal/repo":         {may: []string{"*", "integration/internal/texttest"}},
	"integration/internal/shelltest":    {may: []string{"*"}},
	"integration/internal/testcluster":  {may: []string{"*", "integration/internal/texttest"}},
	"integration/internal/texttest":     {},
	"integration/internal/vaulttest":    {may: []string{"*", "integration/internal/workloadtest"}},
	"integration/internal/workloadtest": {may: []string{"*"}, sim: true},
}
