// Package client calls JavaScript functions that run in an enclave. The machine that they run on sees neither arguments nor
// results:
//
//	passwords, err := client.Open(ctx, client.Options{
//		Cluster: "cluster.json", Deployment: "deployment.json", Host: "https://fn.example.org", Code: "4b276dfc…",
//	})
//	var entry struct{ User, Password string }
//	err = passwords.Call(ctx, "get", []any{"my long token", "example.org"}, &entry)
//
// The cluster file says which key servers to trust. The owner of the functions hands out deployment.json. Code is the hash of
// the code that you trust, as 'claviger fn hash' prints it. Nothing comes from the function host.
//
// After an error, [OutcomeOf] says whether it is safe to call again:
//
//	switch client.OutcomeOf(err) {
//	case client.OutcomeHappened: // err is nil, or the result did not fit
//	case client.OutcomeNotHappened: // nothing happened, and nothing will
//	case client.OutcomeUnknown: // look at the data before you call again
//	}
//
// [Project.Client] has more: logs, calls without waiting, and in its [Target] further demands on the runtime. Owners use the same
// [Client] to deploy, list and delete projects.
//
// The package does not link the JavaScript engine. Package functions has the host, and describes the protocol.
package client
