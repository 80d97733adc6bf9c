// Package webhost lets browsers and programs write to an enclave app over plain HTTP. Mount it in your own server, at any path:
//
//	host, err := webhost.New(webhost.Config{Attestation: source, Mailbox: box, Origins: []string{"https://shop.example.org"}})
//	mux.Handle("/enclave/", host)
//
// Package enclave/app does this for you. Package enclave/webhost/client is the other side.
//
// It serves these routes below the path:
//
//	GET  attestation    evidence, and the key that letters are sealed to (package attested)
//	POST deliver        takes a letter for the mailbox; the answer is sealed
//	POST poll           asks for posts, and may wait for one; the answer is sealed
//	GET  readyz         says whether this instance of the app can take letters, for load balancers
//	GET  openapi.json   describes these routes
//
// Everything that matters is sealed or proved. So TLS can end anywhere, and proxies can change paths, buffer and retry. A
// problem document is not sealed, and proves nothing.
package webhost
