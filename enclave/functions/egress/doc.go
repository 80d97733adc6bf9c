// Package egress is not part of the supported API, and can change in any release.
//
// It implements fetch for functions. It is an HTTP client inside the enclave that reaches only the origins that
// a project's owner has listed and the machine's operator allows.
//
//	client := egress.New(egress.Config{Permissions: permissions}) // one for the machine
//	list, err := egress.ParseList([]string{"https://api.example.org"})
//	project := client.Project(list) // one for each project
//	response, err := project.Call().Fetch(ctx, &engine.FetchRequest{URL: "https://api.example.org/x"})
//
// # Access control
//
// The owner signs the list of origins to which a function may send data. No request can go elsewhere, not even through a
// redirect. The operator's [Permissions] protect the operator's network. They allow public servers over HTTPS. Plain HTTP
// and non-public addresses require the same origin in both the operator's list and the project's.
//
// # What the untrusted host can do
//
// The host carries the packets, answers DNS queries and sets the clock. TLS 1.2 or later terminates in the enclave, with
// roots that are part of the measured program, so a forged DNS answer leads to a certificate error. Every resolved address
// is checked, and exactly that address is dialled. By setting the clock back, the host can get an expired certificate
// accepted, if it has that certificate's private key. Revocation lists are not checked. Over plain HTTP, the host can read
// and change everything. It always sees which server a project contacts, when, and how much data they exchange.
//
// # Isolation
//
// Each project has its own connections. There are no cookies, no cache, no proxies from the environment and no TLS session
// resumption.
//
// Requests use HTTP/1.1. Response bodies are decompressed (gzip, deflate), and their size is bounded both before and after
// that. The constants of this package give the other limits.
package egress
