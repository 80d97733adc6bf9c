package integration

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const module = "github.com/claviger/claviger"

// rule says what the production files of one package may do. Paths are relative to the module.
type rule struct {
	may    []string // packages of this module it may import; "*" means every one but commands, tests and simulators
	sim    bool     // it may also import the simulators
	pure   bool     // no I/O, no logging, no clock: it is handed bytes and instants
	random bool     // a pure package that may nevertheless read randomness
}

// simulators, and the reference vectors of tests, must never be reachable from a production binary.
var simulators = []string{"enclave/sim", "attest/simpki", "attest/simpki/pcsserver", "attest/vectortest", "internal/sim/simworld", "internal/sim/simcluster"}

// shared is what all commands are built from.
var shared = []string{
	"cmd/internal/cli", "cmd/internal/config", "internal/platform/clusterfile", "cmd/internal/daemon", "cmd/internal/kdsd", "cmd/internal/fnd",
}

// ground are the packages of internal below everything: each has one subject and imports at most others of them. Every package may import
// them, but pure ones only those that are pure. What else lies in internal builds on the rest of the house, and needs an arrow.
var ground = []string{
	"internal/canonical", "internal/durable", "internal/exchange", "internal/framing", "internal/gateway", "internal/batch", "internal/handover", "internal/heappace", "internal/remedy", "internal/httpserver", "internal/interrupt", "internal/buildinfo", "internal/cors",
	"internal/logqueue", "internal/pause", "internal/redact", "internal/register", "internal/cache", "internal/revision", "internal/textfile", "internal/statefile", "internal/strictjson", "internal/tcp", "internal/threads", "internal/tsm",
}

// groups are the commands of claviger.
var groups = []string{
	"cmd/internal/cli", "cmd/claviger/internal/app", "cmd/claviger/internal/attest", "cmd/claviger/internal/backup", "cmd/claviger/internal/cluster", "cmd/claviger/internal/collateral",
	"cmd/claviger/internal/console", "cmd/claviger/internal/dev", "cmd/claviger/internal/evidence", "cmd/claviger/internal/firmware", "cmd/claviger/internal/fn", "cmd/claviger/internal/guest", "cmd/claviger/internal/here", "cmd/claviger/internal/key",
	"cmd/claviger/internal/log", "cmd/claviger/internal/measure", "cmd/claviger/internal/operate", "cmd/claviger/internal/policy", "cmd/claviger/internal/quote", "cmd/claviger/internal/repair", "cmd/claviger/internal/secret", "cmd/claviger/internal/store",
}

// group is the rule for a group of commands, which may use others by name.
func group(others ...string) rule {
	return rule{may: append([]string{"*", "cmd/internal/cli", "cmd/internal/config", "cmd/internal/userinput", "cmd/claviger/internal/connect", "cmd/claviger/internal/files", "cmd/claviger/internal/initdata", "cmd/claviger/internal/journal", "cmd/claviger/internal/jsonlines"}, others...), sim: true}
}

// house is the import table. Arrows point from the line's package to those in `may`.
var house = map[string]rule{
	"internal/canonical":                {pure: true},
	"internal/durable":                  {},
	"internal/tcp":                      {},
	"internal/exchange":                 {may: []string{"internal/httpserver"}},
	"internal/logqueue":                 {},
	"internal/heappace":                 {},
	"internal/framing":                  {pure: true},
	"internal/handover":                 {pure: true, may: []string{"internal/canonical"}},
	"internal/remedy":                   {pure: true},
	"internal/textfile":                 {pure: true},
	"cmd/claviger/internal/dotenv":      {pure: true, may: []string{"internal/textfile"}},
	"internal/statefile":                {pure: true},
	"kds/api/releasedtest":              {},
	"internal/revision/revisiontest":    {},
	"internal/revision":                 {pure: true},
	"internal/strictjson":               {pure: true},
	"internal/backup":                   {may: []string{"enclave/persist", "kds/api"}},
	"internal/bundle":                   {},
	"internal/python":                   {},
	"internal/python/download":          {may: []string{"internal/python", "internal/buildinfo"}},
	"internal/python/pack":              {may: []string{"internal/python"}},
	"internal/python/pythontest":        {may: []string{"internal/python"}},
	"internal/interrupt":                {},
	"internal/pause":                    {},
	"internal/redact":                   {},
	"internal/register":                 {pure: true},
	"internal/cache":                    {pure: true},
	"internal/threads":                  {},
	"internal/threads/threadstest":      {},
	"internal/buildinfo":                {pure: true},
	"internal/httpserver":               {},
	"internal/testing/testtier":         {},
	"internal/testing/testtier/tier":    {may: []string{"internal/testing/testtier"}},
	"internal/testing/podtest":          {may: []string{"enclave"}},
	"internal/testing/graminetest":      {may: []string{"enclave"}},
	"internal/testing/fakenitro":        {may: []string{"enclave"}},
	"internal/testing/faulttest":        {},
	"internal/testing/egotest":          {may: []string{"attest", "attest/oereport"}, sim: true},
	"cmd/claviger/internal/repair/plan": {may: []string{"kds/api", "kds/govern", "kds/state", "cmd/claviger/internal/journal"}},
	"cmd/claviger/internal/gcefirmware": {pure: true, random: true},
	"internal/testing/firmwaretest":     {pure: true},
	"internal/testing/processtest":      {},
	"internal/testing/swtpmtest":        {},
	"internal/testing/ratiotest":        {},
	"internal/testing/commandtest":      {},
	"internal/cors":                     {},
	"internal/gateway":                  {may: []string{"internal/redact"}},
	"internal/batch":                    {},
	"internal/tsm":                      {},
	"internal/platform": {may: []string{"attest/snp", "enclave/awsnitro", "enclave/azurevm", "enclave/snpguest", "internal/platform/addressbook", "internal/platform/clusterfile", "attest", "attest/paste", "attest/pcs", "attest/ratls", "kds/api",
		"enclave", "enclave/ego", "enclave/secret", "enclave/tdxguest"}},
	"internal/vsock":                {may: []string{"enclave", "internal/platform", "internal/platform/clusterfile"}},
	"internal/platform/pod":         {may: []string{"attest", "attest/snp", "enclave", "enclave/secret", "enclave/snpguest"}},
	"internal/platform/gramine":     {may: []string{"attest", "attest/sgx", "enclave", "enclave/secret"}},
	"internal/platform/addressbook": {may: []string{"kds/api"}},
	"internal/refusal":              {may: []string{"attest", "attest/pck", "attest/snp", "kds/api"}},
	"internal/lifecycle/outage":     {may: []string{"kds/api", "kds/client", "internal/readiness"}},
	"internal/lifecycle/holder":     {may: []string{"enclave/seal", "internal/platform/addressbook", "internal/platform", "kds/client"}},
	"internal/lifecycle/stores":     {may: []string{"enclave/persist", "enclave/secret", "internal/backup", "internal/lifecycle/workloadkeys", "kds/api", "kds/client", "policy"}},

	"internal/lifecycle/workloadkeys":                  {may: []string{"enclave/secret", "kds/api", "kds/client"}},
	"internal/lifecycle/workloadkeys/workloadkeystest": {may: []string{"enclave/secret", "internal/lifecycle/workloadkeys", "kds/api"}},
	"internal/lifecycle/keyroot":                       {may: []string{"enclave/secret", "kds/api"}},

	"attest":                  {may: []string{"attest/azure", "attest/nitro", "attest/snp", "attest/internal/dcap", "attest/sgx", "attest/tdx", "attest/pck", "attest/tcb"}, pure: true},
	"attest/internal/dcap":    {pure: true},
	"attest/snp":              {pure: true},
	"attest/nitro":            {pure: true},
	"attest/azure":            {may: []string{"attest/snp"}, pure: true},
	"attest/measure":          {may: []string{"attest/measure/grub"}, pure: true},
	"attest/measure/grub":     {pure: true},
	"attest/sgx":              {may: []string{"attest/internal/dcap"}, pure: true},
	"attest/tdx":              {may: []string{"attest/internal/dcap"}, pure: true},
	"attest/pck":              {pure: true},
	"attest/tcb":              {pure: true},
	"attest/paste":            {may: []string{"attest", "attest/nitro", "attest/oereport"}, pure: true},
	"attest/pcs":              {may: []string{"attest", "attest/paste", "attest/snp", "internal/threads"}},
	"attest/ear":              {may: []string{"attest", "attest/snp", "internal/strictjson"}},
	"attest/oereport":         {pure: true},
	"attest/ratls":            {may: []string{"attest", "attest/oereport"}},
	"attest/vectortest":       {},
	"attest/simpki":           {may: []string{"attest/azure", "attest/snp", "attest", "attest/sgx", "attest/tdx", "attest/pck", "attest/tcb"}},
	"attest/simpki/pcsserver": {may: []string{"attest", "attest/simpki"}},

	"cmd/internal/userinput": {may: []string{"cmd/internal/cli", "kds/api", "policy"}},
	"internal/readiness":     {},
	"enclave/internal/queue": {},

	"policy": {may: []string{"attest/azure", "attest/snp", "attest"}, pure: true},

	"kds":         {may: []string{"policy", "attest", "attest/ear", "attest/oereport", "enclave/secret", "internal/refusal", "kds/api", "kds/derive", "kds/evidence", "kds/govern", "kds/internal/authority", "kds/internal/rootsecrets", "kds/state"}},
	"kds/api":     {pure: true},
	"kds/derive":  {may: []string{"enclave/secret"}, pure: true},
	"kds/state":   {may: []string{"kds/api", "kds/derive", "kds/govern"}, pure: true},
	"kds/govern":  {may: []string{"attest", "policy", "kds/api", "kds/derive"}, pure: true},
	"kds/httpapi": {may: []string{"kds/api", "internal/readiness", "attest/ratls"}},
	"kds/client":  {may: []string{"attest", "attest/ear", "attest/ratls", "enclave/secret", "internal/platform/addressbook", "internal/platform/clusterfile", "internal/refusal", "kds/api", "kds/derive", "kds/govern", "policy"}},
	"kds/tiles":   {may: []string{"kds/api"}},
	"kds/node":    {may: []string{"*"}},

	"kds/internal/rootsecrets": {may: []string{"enclave/secret", "kds/api", "kds/derive", "kds/state"}, pure: true, random: true},

	"kds/internal/authority":  {may: []string{"enclave/secret", "kds/api"}, pure: true},
	"kds/node/nodetest":       {},
	"kds/govern/governtest":   {may: []string{"kds/govern"}},
	"kds/evidence":            {may: []string{"attest", "attest/pck", "attest/snp", "kds/api", "kds/state", "policy"}},
	"kds/node/internal/disk":  {may: []string{"kds/api"}},
	"kds/node/internal/frame": {may: []string{"kds/api"}},
	"internal/ceremony":       {may: []string{"attest", "internal/nodepolicy", "kds", "kds/api", "kds/evidence", "raftstore/archive/file"}},
	"internal/prune":          {may: []string{"kds/api", "raftstore/archive/remote"}},
	"internal/nodepolicy":     {may: []string{"attest", "policy"}, pure: true},
	"kds/node/internal/recovery": {may: []string{"attest", "attest/ratls", "enclave/secret", "kds", "kds/api", "kds/state", "raftstore", "raftstore/history",
		"internal/ceremony", "kds/node/internal/frame", "internal/nodepolicy", "kds/node/internal/replay", "kds/node/internal/survivor", "kds/node/internal/wrapped"}},
	"kds/node/internal/replay":   {may: []string{"kds/api", "kds/state", "raftstore", "raftstore/history"}},
	"kds/node/internal/survivor": {may: []string{"kds/api", "raftstore", "raftstore/history", "kds/node/internal/frame"}},
	"kds/node/internal/wrapped":  {may: []string{"kds", "kds/api", "raftstore/archive/file"}},

	"raftstore":                     {may: []string{"enclave/secret"}},
	"raftstore/history":             {may: []string{"raftstore", "enclave/secret"}},
	"raftstore/stock":               {},
	"raftstore/archive/file":        {may: []string{"raftstore"}},
	"raftstore/archive/bolt":        {may: []string{"raftstore"}},
	"raftstore/archive/remote":      {may: []string{"raftstore"}},
	"raftstore/raftstoretest":       {may: []string{"internal/testing/faulttest", "raftstore"}},
	"raftstore/archive/archivetest": {may: []string{"raftstore", "raftstore/raftstoretest", "enclave/secret"}},

	"enclave":                            {may: []string{"enclave/secret"}},
	"enclave/secret":                     {pure: true, random: true},
	"enclave/internal/stream":            {pure: true},
	"enclave/internal/fairqueue":         {},
	"enclave/snpguest":                   {may: []string{"attest", "attest/snp", "enclave", "enclave/internal/queue", "enclave/secret", "internal/tsm"}},
	"enclave/azurevm":                    {may: []string{"attest", "attest/azure", "attest/snp", "enclave", "enclave/internal/queue", "enclave/secret", "enclave/tdxguest", "internal/tsm"}},
	"enclave/awsnitro":                   {may: []string{"attest", "attest/snp", "enclave", "enclave/internal/queue", "enclave/secret", "internal/tsm"}},
	"enclave/ego":                        {may: []string{"attest/oereport", "enclave", "enclave/secret", "internal/threads"}},
	"enclave/tdxguest":                   {may: []string{"enclave", "enclave/internal/queue", "enclave/secret", "internal/tsm"}},
	"enclave/sim":                        {may: []string{"attest", "attest/azure", "attest/nitro", "attest/sgx", "attest/snp", "attest/tdx", "enclave", "enclave/internal/queue", "enclave/secret", "internal/strictjson"}, sim: true},
	"enclave/attested":                   {may: []string{"attest", "attest/nitro", "internal/strictjson", "policy"}},
	"enclave/mailbox":                    {may: []string{"enclave/mail", "enclave/mailbox/wire", "enclave/persist"}},
	"enclave/mailbox/wire":               {pure: true},
	"enclave/webhost":                    {may: []string{"enclave/attested", "enclave/mail", "enclave/mailbox"}},
	"enclave/webhost/client":             {may: []string{"attest", "enclave/attested", "enclave/mail", "enclave/mailbox/wire", "kds/api", "kds/client", "policy"}},
	"enclave/mail":                       {may: []string{"enclave/internal/stream", "enclave/secret"}},
	"enclave/persist":                    {may: []string{"enclave/persist/internal/v1", "enclave/persist/internal/space", "enclave/persist/internal/tree", "enclave/secret"}},
	"enclave/persist/internal/v1/v1test": {may: []string{"enclave/secret"}},
	"enclave/persist/internal/v1":        {may: []string{"enclave/secret"}},
	"enclave/persist/internal/space":     {pure: true},
	"enclave/persist/internal/tree":      {pure: true},
	"enclave/seal":                       {may: []string{"enclave/internal/stream", "enclave", "enclave/secret", "attest", "policy", "kds/api", "internal/lifecycle/keyroot"}},
	"enclave/persist/persisttest":        {may: []string{"enclave/persist"}},
	"enclave/functions":                  {may: []string{"enclave/functions/client", "enclave/functions/egress", "enclave/functions/engine", "enclave/functions/internal/catalog", "enclave/functions/internal/engineapi", "enclave/functions/internal/frames", "enclave/functions/internal/keyring", "enclave/functions/internal/lastdeploy", "enclave/functions/internal/project", "enclave/functions/internal/records", "enclave/functions/internal/site", "enclave/functions/internal/status", "enclave/functions/internal/wire", "enclave/mail", "enclave/persist", "enclave/secret", "internal/backup", "internal/lifecycle/workloadkeys", "internal/lifecycle/stores", "kds/api"}},
	"enclave/functions/engine":           {may: []string{"internal/python", "enclave/functions/internal/engineapi", "enclave/functions/internal/wasi", "enclave/functions/engine/internal/aot", "enclave/functions/engine/internal/jsmodule", "enclave/functions/engine/locale", "enclave/functions/engine/meter", "enclave/functions/engine/pattern", "enclave/functions/engine/webcrypto", "enclave/functions/engine/weburl", "enclave/internal/fairqueue"}},
	"enclave/functions/engine/locale":    {},
	"enclave/functions/engine/meter":     {},
	"enclave/functions/engine/pattern":   {},
	"enclave/functions/engine/webcrypto": {},
	"enclave/functions/engine/weburl":    {},
	"enclave/functions/egress":           {may: []string{"enclave/functions/internal/allowlist", "enclave/functions/engine", "enclave/functions/engine/weburl", "enclave/internal/queue", "enclave/internal/fairqueue"}},

	"enclave/functions/internal/allowlist":           {pure: true},
	"enclave/functions/engine/internal/aot":          {may: []string{"enclave/functions/engine/internal/aot/code"}},
	"enclave/functions/engine/internal/aot/code":     {},
	"enclave/functions/engine/internal/aot/generate": {may: []string{"enclave/functions/engine/internal/aot", "enclave/functions/engine/internal/jsmodule"}},
	"enclave/functions/engine/internal/jsmodule":     {may: []string{"enclave/functions/engine/meter"}},

	"enclave/functions/internal/engineapi":  {pure: true},
	"enclave/functions/internal/wasi":       {},
	"enclave/functions/internal/wasmtest":   {},
	"enclave/functions/internal/callers":    {may: []string{"enclave/functions/internal/wire"}},
	"enclave/functions/internal/catalog":    {may: []string{"enclave/functions/internal/keyring", "enclave/functions/internal/records", "enclave/functions/internal/wire", "enclave/persist", "internal/backup", "internal/lifecycle/workloadkeys", "internal/lifecycle/stores"}},
	"enclave/functions/internal/frames":     {may: []string{"enclave/functions/internal/wire"}},
	"enclave/functions/internal/history":    {may: []string{"enclave/functions/internal/keyring", "enclave/functions/internal/wire", "enclave/persist"}},
	"enclave/functions/internal/keyring":    {may: []string{"enclave/functions/internal/wire", "enclave/mail", "enclave/secret", "internal/lifecycle/workloadkeys"}},
	"enclave/functions/internal/lastdeploy": {may: []string{"enclave/functions/internal/wire", "enclave/persist", "internal/lifecycle/stores"}},
	"enclave/functions/internal/project":    {may: []string{"internal/python", "enclave/functions/egress", "enclave/functions/engine", "enclave/functions/internal/callers", "enclave/functions/internal/catalog", "enclave/functions/internal/engineapi", "enclave/functions/internal/history", "enclave/functions/internal/keyring", "enclave/functions/internal/lastdeploy", "enclave/functions/internal/records", "enclave/functions/internal/site", "enclave/functions/internal/status", "enclave/functions/internal/transfer", "enclave/functions/internal/wire", "enclave/internal/fairqueue", "enclave/persist", "enclave/secret", "internal/lifecycle/workloadkeys", "internal/lifecycle/stores", "kds/api"}},
	"enclave/functions/internal/records":    {may: []string{"enclave/functions/internal/wire", "enclave/persist"}},
	"enclave/functions/internal/site":       {may: []string{"enclave/functions/internal/catalog", "enclave/functions/internal/keyring", "enclave/functions/internal/records", "enclave/functions/internal/status", "enclave/functions/internal/wire", "enclave/persist", "internal/lifecycle/stores"}},
	"enclave/functions/internal/status":     {may: []string{"enclave/functions/internal/wire"}},
	"enclave/functions/internal/transfer":   {may: []string{"enclave/functions/internal/history", "enclave/functions/internal/records", "enclave/functions/internal/wire", "enclave/persist"}},
	"enclave/functions/internal/wire":       {may: []string{"enclave/functions/internal/allowlist", "enclave/functions/internal/engineapi", "enclave/mail", "internal/python"}},
	"enclave/functions/client":              {may: []string{"attest", "enclave/functions/internal/engineapi", "enclave/functions/internal/frames", "enclave/functions/internal/wire", "enclave/mail", "kds/api", "kds/client", "policy"}},

	"enclave/files":                         {may: []string{"enclave/persist"}},
	"enclave/app":                           {may: []string{"*"}, sim: true}, // without it by the tag nosim
	"enclave/app/apptest":                   {may: []string{"*", "internal/sim/simcluster"}, sim: true},
	"enclave/persist/postgres":              {may: []string{"enclave/persist"}},
	"enclave/persist/postgres/postgrestest": {},

	"cmd/internal/config":           {},
	"internal/platform/clusterfile": {may: []string{"kds/api"}},
	"cmd/internal/cli":              {may: []string{"attest", "policy", "kds/api"}},
	"cmd/internal/cli/clitest":      {may: []string{"cmd/internal/cli", "internal/testing/commandtest"}},
	"cmd/internal/daemon":           {may: []string{"*", "cmd/internal/cli", "cmd/internal/config"}},
	"cmd/internal/kdsd":             {may: []string{"*", "cmd/internal/cli", "internal/platform/clusterfile", "cmd/internal/config", "cmd/internal/daemon", "cmd/internal/manageapi", "cmd/internal/manage"}},
	"cmd/internal/fnd":              {may: []string{"*", "cmd/internal/cli", "internal/platform/clusterfile", "cmd/internal/config", "cmd/internal/daemon", "cmd/internal/manageapi", "cmd/internal/manage"}},
	"cmd/internal/timeservers":      {},
	"cmd/internal/manage":           {may: []string{"attest", "attest/paste", "attest/pcs", "attest/ratls", "cmd/internal/manageapi", "cmd/internal/timeservers", "internal/platform", "internal/platform/clusterfile", "internal/readiness", "kds/api"}},
	"cmd/internal/manageapi":        {may: []string{"kds/api"}},
	"cmd/internal/clearshare":       {may: []string{"cmd/internal/kdsd", "kds"}},
	"cmd/internal/luks":             {may: []string{"enclave/secret", "kds/api"}},
	"cmd/internal/agent":            {may: []string{"enclave/secret", "internal/lifecycle/workloadkeys", "internal/refusal", "kds/api", "kds/client"}},
	"cmd/internal/agent/vault":      {may: []string{"cmd/internal/agent", "enclave/secret", "kds/api", "kds/govern"}},
	"cmd/internal/guest":            {may: []string{"*", "cmd/internal/agent", "cmd/internal/agent/files", "cmd/internal/agent/renewal", "cmd/internal/agent/spiffe", "cmd/internal/agent/vault", "cmd/internal/agent/svid", "cmd/internal/cli", "cmd/internal/config", "cmd/internal/daemon", "cmd/internal/luks", "cmd/internal/userinput"}},
	"internal/sim/simworld":         {may: []string{"*"}, sim: true},
	"internal/sim/simcluster":       {may: []string{"*", "internal/sim/simworld"}, sim: true},
	"cmd/internal/simsite":          {may: append([]string{"*", "internal/sim/simworld", "internal/sim/simcluster"}, shared...), sim: true},

	"cmd/internal/egoguest": {may: append([]string{"*"}, shared...)},

	"cmd/internal/agent/svid":      {may: []string{"kds/client"}},
	"cmd/internal/agent/renewal":   {may: []string{"cmd/internal/agent", "cmd/internal/agent/svid", "kds/api"}},
	"cmd/internal/agent/spiffe":    {may: []string{"cmd/internal/agent", "cmd/internal/agent/renewal", "cmd/internal/agent/svid"}},
	"cmd/internal/agent/files":     {may: []string{"cmd/internal/agent", "cmd/internal/agent/renewal", "cmd/internal/agent/svid", "kds/api", "kds/client"}},
	"cmd/internal/agent/agenttest": {may: []string{"*", "cmd/internal/agent", "internal/sim/simcluster"}, sim: true},

	"cmd/claviger":                     {may: append([]string{"*", "internal/sim/simworld"}, groups...), sim: true},
	"cmd/claviger/internal/jsonlines":  {may: []string{"cmd/internal/cli"}},
	"cmd/claviger/internal/files":      {may: []string{"attest", "attest/paste", "cmd/internal/cli", "raftstore/archive/file"}},
	"cmd/claviger/internal/connect":    {may: []string{"*", "cmd/internal/cli", "cmd/internal/manageapi"}, sim: true},
	"cmd/claviger/internal/collateral": group(),
	"cmd/claviger/internal/firmware":   group("cmd/claviger/internal/gcefirmware"),
	"cmd/claviger/internal/quote":      group("cmd/claviger/internal/collateral"),

	"cmd/claviger/internal/clusterspec": group("cmd/claviger/internal/firmware", "cmd/internal/manageapi", "cmd/internal/fnd", "cmd/internal/kdsd", "cmd/internal/timeservers"),
	"cmd/claviger/internal/snapshot":    group("cmd/claviger/internal/clusterspec", "cmd/internal/clearshare", "cmd/internal/manageapi"),
	"cmd/claviger/internal/operate":     group("cmd/claviger/internal/cluster", "cmd/claviger/internal/clusterstatus", "cmd/claviger/internal/clusterspec", "cmd/claviger/internal/snapshot", "cmd/internal/manageapi", "cmd/internal/timeservers"),

	"cmd/claviger/internal/clusterstatus": group("cmd/claviger/internal/collateral"),

	"cmd/claviger/internal/cluster":  group("cmd/claviger/internal/clusterspec", "cmd/claviger/internal/clusterstatus", "cmd/claviger/internal/snapshot", "cmd/claviger/internal/firmware", "cmd/claviger/internal/collateral", "cmd/claviger/internal/quote", "cmd/internal/clearshare", "cmd/internal/manageapi", "cmd/internal/kdsd"),
	"cmd/claviger/internal/policy":   group("cmd/claviger/internal/firmware", "cmd/claviger/internal/collateral", "cmd/claviger/internal/quote", "cmd/claviger/internal/cluster", "cmd/claviger/internal/clusterstatus", "cmd/claviger/internal/repair/plan"),
	"cmd/claviger/internal/journal":  {may: []string{"*", "cmd/internal/cli"}},
	"cmd/claviger/internal/repair":   group("cmd/claviger/internal/cluster", "cmd/claviger/internal/clusterstatus", "cmd/claviger/internal/policy", "cmd/claviger/internal/repair/plan"),
	"cmd/claviger/internal/backup":   group("cmd/claviger/internal/cluster", "cmd/internal/manageapi"),
	"cmd/claviger/internal/console":  group("cmd/claviger/internal/cluster", "cmd/claviger/internal/clusterstatus", "cmd/claviger/internal/collateral", "cmd/claviger/internal/policy", "cmd/claviger/internal/secret"),
	"cmd/claviger/internal/key":      group("cmd/claviger/internal/policy"),
	"cmd/claviger/internal/secret":   group("cmd/claviger/internal/dotenv", "cmd/claviger/internal/policy"),
	"cmd/claviger/internal/store":    group("cmd/claviger/internal/key", "cmd/internal/fnd"),
	"cmd/claviger/internal/attest":   group(),
	"cmd/claviger/internal/evidence": group(),
	"cmd/claviger/internal/here":     group("cmd/claviger/internal/policy"),
	"cmd/claviger/internal/log":      group(),
	"cmd/claviger/internal/measure":  group("cmd/claviger/internal/policy"),
	"cmd/claviger/internal/fn":       group("cmd/claviger/internal/dotenv", "cmd/internal/simsite", "cmd/claviger/internal/proxy"),
	"cmd/claviger/internal/initdata": {may: []string{"cmd/internal/cli"}},
	"cmd/claviger/internal/proxy":    {may: []string{"cmd/internal/cli", "enclave/functions/client"}},
	"cmd/claviger/internal/dev":      group("cmd/claviger/internal/gcefirmware", "cmd/claviger/internal/collateral", "cmd/claviger/internal/cluster", "cmd/claviger/internal/policy", "cmd/claviger/internal/fn", "cmd/internal/daemon", "cmd/internal/simsite"),
	"cmd/claviger/internal/app":      group("cmd/claviger/internal/policy", "cmd/claviger/internal/dev"),
	"cmd/claviger/internal/guest":    group("cmd/internal/guest"),
	"cmd/clavigerd":                  {may: append([]string{"*"}, shared...)},
	"cmd/claviger-fn":                {may: append([]string{"*"}, shared...)},
	"cmd/internal/manage/managetest": {may: []string{"cmd/internal/manageapi"}},
	"cmd/claviger-init":              {may: []string{"cmd/internal/timeservers"}},
	"cmd/claviger-guest":             {may: append([]string{"*", "cmd/internal/guest"}, shared...)},
	"cmd/clavigerd-sim":              {may: []string{"cmd/internal/cli", "cmd/internal/kdsd", "cmd/internal/simnode"}},
	"cmd/internal/simnode":           {may: append([]string{"*", "cmd/internal/clearshare", "internal/sim/simworld"}, shared...), sim: true},
	"cmd/claviger-fn-sim":            {may: append([]string{"*", "internal/sim/simworld"}, shared...), sim: true},
	"cmd/claviger-archive":           {may: []string{"cmd/internal/cli", "cmd/internal/daemon", "raftstore", "raftstore/archive/file", "raftstore/archive/bolt", "raftstore/archive/remote"}},
	"examples/age":                   {may: []string{"examples/age/internal/proof"}},
	"examples/age/function":          {may: []string{"examples/age/internal/proof"}},
	"examples/age/internal/proof":    {},
	"examples/conclavepass":          {may: []string{"*"}, sim: true},
	"integration":                    {may: []string{"*"}, sim: true},
	"integration/ego":                {},
	"integration/images":             {},
	"integration/size":               {},
}

// source is what the checker sees of one package: enough to judge it, and small enough to write by hand in a test.
type source struct {
	path    string   // relative to the module
	imports []string // full import paths
	clock   []string // positions that read the clock
}

// check returns one sentence per broken rule, sorted.
func check(rules map[string]rule, sources []source) []string {
	var broken []string
	for _, src := range sources {
		r, known := rules[src.path]
		if !known {
			broken = append(broken, fmt.Sprintf("%s: not in the import table; decide what it may import and add it", src.path))
			continue
		}
		for _, imp := range src.imports {
			if why := r.refuses(imp); why != "" {
				broken = append(broken, fmt.Sprintf("%s imports %s: %s", src.path, imp, why))
			}
		}
		if r.pure {
			for _, at := range src.clock {
				broken = append(broken, fmt.Sprintf("%s reads the clock at %s: a pure package is handed instants", src.path, at))
			}
		}
	}
	slices.Sort(broken)
	return broken
}

// refuses says why the package may not import imp, or "" if it may.
func (r rule) refuses(imp string) string {
	if r.pure {
		switch {
		case imp == "crypto/rand" && !r.random, imp == "math/rand", imp == "math/rand/v2":
			return "a pure package has no randomness"
		case imp == "os", strings.HasPrefix(imp, "os/"), imp == "syscall", imp == "net", strings.HasPrefix(imp, "net/http"),
			imp == "log", strings.HasPrefix(imp, "log/"):
			return "a pure package does no I/O and no logging"
		}
	}
	own, ours := strings.CutPrefix(imp, module+"/")
	switch {
	case !ours:
		return ""
	case slices.Contains(ground, own):
		if r.pure && !house[own].pure {
			return "a pure package does no I/O and no logging"
		}
		return ""
	case slices.Contains(simulators, own):
		if !r.sim && !slices.Contains(r.may, own) {
			return "the simulators stay out of production code"
		}
		return ""
	case slices.Contains(r.may, own), slices.Contains(r.may, "*") && !strings.HasPrefix(own, "integration") && !strings.HasPrefix(own, "cmd/"):
		return ""
	}
	return "the import table has no such arrow"
}

// impureArrows finds lines of the table itself that would let a pure package reach an impure one.
func impureArrows(rules map[string]rule) []string {
	var broken []string
	for from, r := range rules {
		for _, to := range r.may {
			if r.pure && !rules[to].pure {
				broken = append(broken, fmt.Sprintf("%s is pure and may import %s, which is not", from, to))
			}
		}
	}
	slices.Sort(broken)
	return broken
}

// clockReads returns the positions in file that call or mention time.Now and the functions that call it.
// A renamed import is followed; a dot import of time counts as a read, because what it hides cannot be told.
func clockReads(fset *token.FileSet, file *ast.File) []string {
	name := ""
	for _, spec := range file.Imports {
		if spec.Path.Value != `"time"` {
			continue
		}
		name = "time"
		if spec.Name != nil {
			name = spec.Name.Name
		}
	}
	var at []string
	if name == "." {
		at = append(at, fset.Position(file.Pos()).String())
	}
	ast.Inspect(file, func(n ast.Node) bool {
		sel, ok := n.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		if x, ok := sel.X.(*ast.Ident); ok && name != "" && x.Name == name {
			switch sel.Sel.Name {
			case "Now", "Since", "Until", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker", "Sleep":
				at = append(at, fset.Position(sel.Pos()).String())
			}
		}
		return true
	})
	return at
}

// readModule parses every production file below root, whatever its build tags, and returns one source per package.
func readModule(root string) ([]source, error) {
	packages := map[string]*source{}
	fset := token.NewFileSet()
	err := filepath.WalkDir(root, func(file string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, file)
		if err != nil {
			return err
		}
		rel = filepath.ToSlash(rel)
		base := path.Base(rel)
		if d.IsDir() {
			if rel != "." && (base == "testdata" || base == "node_modules" || base == "mkosi.tools" || strings.HasPrefix(base, ".") || strings.HasPrefix(base, "_") || nestedModule(file)) {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(base, ".go") || strings.HasSuffix(base, "_test.go") {
			return nil
		}
		return readFile(fset, packages, rel, file)
	})
	var out []source
	for _, p := range packages {
		out = append(out, *p)
	}
	slices.SortFunc(out, func(a, b source) int { return cmp.Compare(a.path, b.path) })
	return out, err
}

func nestedModule(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "go.mod"))
	return err == nil
}

func readFile(fset *token.FileSet, packages map[string]*source, rel, file string) error {
	parsed, err := parser.ParseFile(fset, file, nil, 0)
	if err != nil {
		return err
	}
	dir := path.Dir(rel)
	if packages[dir] == nil {
		packages[dir] = &source{path: dir}
	}
	p := packages[dir]
	for _, spec := range parsed.Imports {
		imp, err := strconv.Unquote(spec.Path.Value)
		if err != nil {
			return err
		}
		p.imports = append(p.imports, imp)
	}
	p.clock = append(p.clock, clockReads(fset, parsed)...)
	return nil
}

func TestImportTable(t *testing.T) {
	t.Parallel()
	sources, err := readModule("..")
	if err != nil {
		t.Fatal(err)
	}
	if len(sources) < 20 {
		t.Fatalf("found only %d packages: the test does not look at the module", len(sources))
	}
	for _, sentence := range append(check(house, sources), impureArrows(house)...) {
		t.Error(sentence)
	}
	t.Logf("%d packages checked against the import table", len(sources))
}

// TestProductionLinksNoSimulator lists everything the production daemons link, with and without the tag for EGo, and what an app
// links with the tags that leave the simulator out.
func TestProductionLinksNoSimulator(t *testing.T) {
	t.Parallel()
	daemons := []string{"cmd/clavigerd", "cmd/claviger-fn", "cmd/claviger-guest"}
	for tags, binaries := range map[string][]string{"": daemons, "ego": append([]string{"enclave/app"}, daemons...), "nosim": {"enclave/app"}} {
		for _, binary := range binaries {
			t.Run(binary+" tags="+tags, func(t *testing.T) {
				t.Parallel()
				list := exec.CommandContext(t.Context(), "go", "list", "-deps", "-tags", tags, "./"+binary)
				list.Dir = ".."
				list.Stderr = os.Stderr
				out, err := list.Output()
				if err != nil {
					t.Fatalf("go list -deps ./%s: %v", binary, err)
				}
				deps := strings.Fields(string(out))
				if !slices.Contains(deps, module+"/kds/client") && !slices.Contains(deps, module+"/kds/node") {
					t.Fatalf("%d dependencies and none is the project's core: the test does not look at the binary", len(deps))
				}
				for _, found := range linkedSimulators(deps) {
					t.Errorf("%s links %s", binary, found)
				}
				for _, found := range linkedMappers(deps) {
					t.Errorf("%s links %s: a database that maps its file has no place in an enclave", binary, found)
				}
			})
		}
	}
}

// linkedMappers finds the databases that map their file and follow pointers in it. In an enclave that file is the host's:
// one changed offset makes the next append read or write wherever the host likes, or crash.
func linkedMappers(deps []string) []string {
	var found []string
	for _, dep := range deps {
		for _, banned := range []string{"go.etcd.io/bbolt", "github.com/boltdb/bolt", "github.com/hashicorp/raft-boltdb", module + "/raftstore/archive/bolt"} {
			if dep == banned || strings.HasPrefix(dep, banned+"/") {
				found = append(found, dep)
			}
		}
	}
	return found
}

func linkedSimulators(deps []string) []string {
	var found []string
	for _, dep := range deps {
		own, _ := strings.CutPrefix(dep, module+"/")
		if slices.Contains(simulators, own) || strings.HasSuffix(own, "-sim") || strings.HasPrefix(own, "cmd/internal/sim") || own == "cmd/internal/simsite" {
			found = append(found, own)
		}
	}
	return found
}

// TestImportCheckerReportsEachBrokenRule feeds the checker graphs that break one rule each: a checker that cannot fail proves nothing.
func TestImportCheckerReportsEachBrokenRule(t *testing.T) {
	t.Parallel()
	own := func(p string) string { return module + "/" + p }
	for _, tc := range []struct {
		name string
		src  source
		want string // part of the only sentence; "" means that nothing is wrong
	}{
		{"allowed arrow", source{path: "policy", imports: []string{own("attest"), "strings", "time"}}, ""},
		{"ground floor", source{path: "attest/tcb", imports: []string{own("internal/textfile")}}, ""},
		{"pure with files of the ground floor", source{path: "policy", imports: []string{own("internal/durable")}}, "no I/O"},
		{"foreign module", source{path: "kds/api", imports: []string{"github.com/fxamacker/cbor/v2"}}, ""},
		{"unknown package", source{path: "attest/extra"}, "not in the import table"},
		{"unknown nested package", source{path: "attest/internal/x"}, "not in the import table"},
		{"arrow against the house", source{path: "attest", imports: []string{own("policy")}}, "no such arrow"},
		{"codec imports the core", source{path: "attest/sgx", imports: []string{own("attest")}}, "no such arrow"},
		{"core imports a command", source{path: "kds", imports: []string{own("cmd/claviger")}}, "no such arrow"},
		{"prefix is not a match", source{path: "policy", imports: []string{own("attestation")}}, "no such arrow"},
		{"simulator in a daemon", source{path: "cmd/clavigerd", imports: []string{own("enclave/sim")}}, "simulators stay out"},
		{"simulated PKI in a node", source{path: "kds/node", imports: []string{own("attest/simpki")}}, "simulators stay out"},
		{"simulator in its daemon", source{path: "cmd/internal/simnode", imports: []string{own("enclave/sim"), own("kds/node")}}, ""},
		{"command in a library", source{path: "kds/node", imports: []string{own("cmd/internal/config")}}, "no such arrow"},
		{"tests are not a library", source{path: "kds/node", imports: []string{own("integration")}}, "no such arrow"},
		{"pure with http", source{path: "policy", imports: []string{"net/http"}}, "no I/O"},
		{"pure with os", source{path: "attest/pck", imports: []string{"os"}}, "no I/O"},
		{"pure with exec", source{path: "attest/pck", imports: []string{"os/exec"}}, "no I/O"},
		{"pure with slog", source{path: "kds/state", imports: []string{"log/slog"}}, "no I/O"},
		{"pure with randomness", source{path: "kds/derive", imports: []string{"crypto/rand"}}, "no randomness"},
		{"secret with randomness", source{path: "enclave/secret", imports: []string{"crypto/rand"}}, ""},
		{"secret with math/rand", source{path: "enclave/secret", imports: []string{"math/rand/v2"}}, "no randomness"},
		{"impure with os", source{path: "kds/node", imports: []string{"os", "net/http", "log/slog"}, clock: []string{"node.go:1"}}, ""},
		{"pure with a clock", source{path: "attest", clock: []string{"verify.go:7"}}, "reads the clock at verify.go:7"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			got := check(house, []source{tc.src})
			switch {
			case tc.want == "" && len(got) != 0:
				t.Errorf("refused: %q", got)
			case tc.want != "" && (len(got) != 1 || !strings.Contains(got[0], tc.want)):
				t.Errorf("got %q, want one sentence with %q", got, tc.want)
			}
		})
	}
}

func TestPurePackageCannotReachAnImpureOne(t *testing.T) {
	t.Parallel()
	rules := map[string]rule{"a": {pure: true, may: []string{"b", "c"}}, "b": {pure: true}, "c": {}}
	if got := impureArrows(rules); len(got) != 1 || !strings.Contains(got[0], "may import c") {
		t.Errorf("got %q, want the arrow from a to c", got)
	}
}

func TestLinkedSimulators(t *testing.T) {
	t.Parallel()
	got := linkedSimulators([]string{"os", module + "/kds", module + "/enclave/sim", module + "/attest/simpki", module + "/enclave/simple"})
	if want := []string{"enclave/sim", "attest/simpki"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestLinkedMappers(t *testing.T) {
	t.Parallel()
	got := linkedMappers([]string{"os", "github.com/hashicorp/raft", "go.etcd.io/bbolt/internal/common", "github.com/hashicorp/raft-boltdb/v2",
		module + "/raftstore/archive/bolt", module + "/raftstore/archive/file", "go.etcd.io/bboltish"})
	want := []string{"go.etcd.io/bbolt/internal/common", "github.com/hashicorp/raft-boltdb/v2", module + "/raftstore/archive/bolt"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestClockReads(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name, code string
		want       int
	}{
		{"plain", `package p; import "time"; func f() time.Time { return time.Now() }`, 1},
		{"as a value", `package p; import "time"; var clock = time.Now`, 1},
		{"renamed", `package p; import t "time"; var clock = t.Now`, 1},
		{"since", `package p; import "time"; func f(x time.Time) time.Duration { return time.Since(x) }`, 1},
		{"dot", `package p; import . "time"; func f() Time { return Now() }`, 1},
		{"no clock", `package p; import "time"; func f(now time.Time) time.Time { return now.Add(time.Hour) }`, 0},
		{"another Now", `package p; type c struct{}; func (c) Now() int { return 0 }; func f(time c) int { return time.Now() }`, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			fset := token.NewFileSet()
			file, err := parser.ParseFile(fset, "p.go", tc.code, 0)
			if err != nil {
				t.Fatal(err)
			}
			if got := clockReads(fset, file); len(got) != tc.want {
				t.Errorf("found %v, want %d", got, tc.want)
			}
		})
	}
}
