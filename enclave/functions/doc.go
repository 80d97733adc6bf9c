// Package functions is not part of the supported API, and can change in any release.
//
// It runs JavaScript functions in an enclave. The machine that they run on sees neither arguments nor
// results. A [Host] is the runtime inside the enclave, and the daemon claviger-fn is built on it. "The untrusted host"
// means the machine outside the enclave, and anybody who controls it.
//
// Programs that only call or deploy functions import [client], which links no engine.
//
// # Projects
//
// Functions belong to a project, and a project belongs to the owner of an Ed25519 key. Its id is the hash of that key and
// the project's name ([client.ProjectIDOf]). A deployment is a bundle of code with a sequence number, which the owner signs
// ([client.SignDeployment]). The Host keeps the code and data of each project in one encrypted store.
//
// # Calls
//
// The client encrypts a call to a key that only the runtime can have. The call names the runtime, the project, the function
// and the code hash. If other code is deployed, the runtime refuses the call before anything runs ([client.ErrCodeHashMismatch]).
// The untrusted host sees these names, and it sees sizes and resource use in coarse steps.
//
// Every reply is encrypted to the caller, including refusals. So a [client.CallError] comes from the enclave. A [client.Problem] comes
// from the untrusted host, and proves nothing.
//
// A call runs at most once. It names a session of the running Host and an invocation id. A session remembers its ids, and
// once a Host has forgotten a session, it refuses all calls that name it. So a replay is refused ([client.ErrDuplicate],
// [client.ErrStaleSession]) by the same process, after a restart, and on another machine. This needs no write for each call. If
// the session has ended, nobody can tell whether the call has run, so a client reports an unknown outcome.
//
// A call is one transaction. Its changes become durable together, after the function has returned and before the reply is
// sent. A call that fails stores nothing. The calls of a project behave as if they ran one after the other, and are
// committed in groups.
//
// [client.Client.Start] begins an asynchronous call. Such a call, and each run of a schedule in [client.Settings], is a job in the
// project's store until it has ended. The end of the job, its result and the function's changes are one transaction. A
// background worker runs the jobs and schedules. After a restart, it finds their projects in the catalog.
//
// Several Hosts serve the same projects if they share a [Config.Table]. Each project is assigned to one of them, its owning
// host, and the others relay its requests there. DESIGN.md begins with the steps of one call.
//
// # Keys
//
// The Host gets all keys from a [KeySource], which asks the key service for keys of the runtime's measurement or policy:
//
//	functions/invoke                      x25519   the invocation key; each enabled version decrypts calls
//	functions/store/<project>             aes-256  encrypts the project's store
//	functions/project/<project>           raw/32   crypto.getProjectKey(), getProjectKeyAt()
//	functions/code/<project>/<code hash>  raw/32   crypto.getCodeKey()
//
// The store that the Hosts of a Table share has a store key too, with the hash of a fixed name in place of a project id.
//
// Another machine with the same runtime gets the same keys, so a project can be moved by moving its files. If the owner
// starts a project a second time on another host, that instance is a branch. The names of its store key and project key
// contain a hash of the branch in place of the project id. A KeySource must always return the same key for a name, so
// function hosts and callers ask for root generation 1, which a recovery of the cluster does not change.
//
// # Access control
//
// Anybody who knows a project's id and code hash may call it, unless its Settings list the callers. Beyond that, functions
// decide whom they serve.
//
// Only listed owners can deploy ([Config.Owners]), and by default nobody can. The list comes from the untrusted host and
// protects only that machine. Owners also list and delete projects, and read logs. These commands are called orders. Each is
// signed for a single use and encrypted to the runtime. The owner can read what a call logs only if the Settings ask for
// that and the caller agrees.
//
// [client.Settings.Data] says whether all code of a project shares its data, or each version has its own. A version hands over data
// with kv.release, and the next one names that version in [client.Settings.Continues]. The store remembers from which code its data
// came. Callers say what they accept, with [client.Target.Promise] and [client.Target.Codes].
//
// # Limits
//
// Everything that stays in memory between calls shares one budget ([Config.Budget]). To free memory, the Host ends idle
// instances and closes idle projects, the least recently used first. Projects with running calls stay open. Files have
// quotas. A project gets another permit or instance only while enough are left for other projects. A request takes a permit
// only after its body has arrived. Metrics ([Config.Registerer]) and the log reveal only counts, rounded durations, and what
// the untrusted host can see anyway.
//
// # Rollback protection
//
// With [Config.Registers], the untrusted host cannot restore an older copy of a project's files, or delete them and replay
// an old deployment. Nor does a process answer once another copy of its files has committed: each call commits or reads the
// register before anything leaves. Clients refuse a project with data that has no register. A client also detects data that is
// older than it has seen ([client.ErrOlderState]), for example after a backup was accepted.
//
// # Versions of the protocol
//
// Callers and runtimes from different software releases interoperate. The protocol has a revision, as described in package
// internal/revision. The host states the runtime's revision in a header, and the caller sends only the fields of that
// revision. The caller states its own revision in the encrypted request, and the runtime leaves later fields out of the
// reply. Runtimes refuse unknown fields, so they never ignore a caller's requirement. The header proves nothing. If a host
// makes its runtime look older, the client does without later features, or fails with [client.ErrOutdated].
//
// A signed or stored document, such as a [client.Deployment], is not adapted in this way. Its [client.Settings] have named members, and a
// runtime refuses unknown ones.
package functions
