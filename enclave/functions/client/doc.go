// Package client calls JavaScript functions that run in an enclave. The machine that they run on sees neither arguments nor
// results:
//
//	passwords, err := client.Open(ctx, client.Options{
//		Cluster: "cluster.json", Deployment: "deployment.json", Host: "https://fn.example.org", Code: "4b276dfc…",
//	})
//	var entry struct{ User, Password string }
//	err = passwords.Call(ctx, "get", []any{"my long token", "example.org"}, &entry)
//
// The cluster file says which key nodes to trust. The owner of the functions distributes deployment.json. Code is the hash
// of the code that you trust, as 'claviger fn hash' prints it. None of these values comes from the function host.
//
// After an error, [OutcomeOf] says whether it is safe to call again:
//
//	switch client.OutcomeOf(err) {
//	case client.OutcomeHappened: // err is nil, or the result could not be decoded
//	case client.OutcomeNotHappened: // nothing happened, and nothing will
//	case client.OutcomeUnknown: // check the data before you call again
//	}
//
// [Project.Client] offers more: logs, asynchronous calls, and further requirements on the runtime in its [Target]. Owners
// use the same [Client] to deploy, list and delete projects.
//
// The package does not link the JavaScript engine. Package functions implements the host, and describes the protocol.
package client
