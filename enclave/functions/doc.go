// Package functions runs JavaScript functions in an enclave. The machine that they run on sees neither arguments nor results. A [Host] is the
// runtime inside the enclave, and the daemon claviger-fn is built on it.
//
// Programs that only call or deploy functions import [client], which links no engine. This package has the same types for older programs.
//
// # Projects
//
// Functions belong to a project, and a project belongs to the holder of an Ed25519 key. Its id is the hash of that key and the
// project's name ([ProjectIDOf]). A deployment is a bundle of code with a sequence number, which the owner signs
// ([SignDeployment]). The Host keeps the code and data of each project in one encrypted store.
//
// # Calls
//
// The client seals a call to a key that only the runtime can have. The call names runtime, project, function and code hash. If
// other code is deployed, the runtime refuses it before anything runs ([ErrCodeHashMismatch]). The host of the machine sees
// these names, and sizes and resource use in coarse steps.
//
// Every answer is sealed to the caller, refusals included. So a [CallError] comes from the enclave. A [Problem] comes from the
// host of the machine, and proves nothing.
//
// A call runs at most once. It names a session of the running Host and an id. A session remembers its ids, and a Host forgets a
// session only together with all calls that name it. So a replay is refused ([ErrDuplicate], [ErrStaleSession]) by the same
// process, after a restart, and on another machine. This needs no write for each call. A [Client] seals a call again if its
// session is gone, unless [Client.Once] is set.
//
// A call is one transaction. Its changes become durable together, after the function has returned and before the reply is
// sealed. A call that fails stores nothing. Calls of a project act as if they ran one after the other, and share commits.
//
// [Client.Start] begins a call without waiting for it. Such a call, and each run of a schedule in [Settings], is a job in the
// project's store until it has ended. The end of the job, its result and the function's changes are one transaction. A worker
// looks after projects with jobs or schedules. After a start it knows them by their entries in the catalog.
//
// Several Hosts serve the same projects if they share a [Config.Table]. One of them owns each project, and the others relay to it.
// DESIGN.md begins with the way of one call.
//
// # Keys
//
// The Host gets all keys from a [KeySource], which asks the key service for keys of the runtime's measurement or policy:
//
//	functions/invoke                      x25519   opens calls, in each live version
//	functions/store/<project>             aes-256  seals the project's store, and with the hash of a name that of the hosts
//	functions/project/<project>           raw/32   crypto.getProjectKey(), getProjectKeyAt()
//	functions/code/<project>/<code hash>  raw/32   crypto.getCodeKey()
//
// Another machine with the same runtime gets the same keys, so a project moves with its files. If the owner begins a project a
// second time on another host, its store and project key have the hash of a branch in place of the project's id. A source must
// always give the same key for a name. So function hosts and callers ask for root generation 1, which a recovery of the cluster
// does not change.
//
// # Who may do what
//
// Anybody who knows a project's id and code hash may call it, unless its Settings list the callers. Functions decide whom they
// serve.
//
// Only listed owners deploy ([Config.Owners]), and by default nobody does. The list comes from the machine's host and protects
// only that machine. Owners also list and delete projects, and read logs. These orders are signed for one use and sealed to the
// runtime. The owner reads what callers log only if the Settings say so and the caller agrees.
//
// [Settings.Data] says whether all code of a project shares its data, or each version has its own. A version hands over data
// with kv.release, and the next one names it in [Settings.Continues]. The store remembers from which code its data came.
// Callers say what they accept, with [Target.Promise] and [Target.Codes].
//
// # Limits
//
// Everything that stays in memory between calls shares one budget of bytes ([Config.Budget]). To make room, idle instances end
// and idle projects close, the longest unused first. Projects with running calls stay. Files have quotas. A project gets
// another permit or instance only while enough are left for others. A request takes a permit only after its body has arrived.
// Metrics ([Config.Registerer]) and the log tell the host counts, rounded durations, and what it can see anyway.
//
// # Old data
//
// With [Config.Registers], the host cannot put back an older copy of a project's files, or delete them and replay an old
// deployment. Without registers, a [Client] still notices data that is older than it has seen ([ErrOlderState]), and callers
// who name a code hash notice old code. New callers and schedules notice neither.
//
// # Versions of the protocol
//
// Callers and runtimes of different age understand each other. The protocol has a revision, as in package internal/revision.
// The host says in a header which revision its runtime speaks, and the caller seals only what that runtime knows. The caller
// says in the sealed request what it can read, and the runtime leaves out the rest. Runtimes refuse unknown fields, so they
// never ignore a demand. The header proves nothing. If a host makes its runtime look older, the client does without later
// features, or gives up if it needs them ([ErrOutdated]).
//
// A signed or stored document, such as a [Deployment], does not change like this. Its [Settings] have members by name, and a
// runtime refuses unknown ones.
package functions
