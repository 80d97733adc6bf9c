// Package webhost lets browsers and programs send encrypted messages to an enclave app over plain HTTP. Mount it in your own
// server, at any path:
//
//	host, err := webhost.New(webhost.Config{Attestation: source, Mailbox: box, Origins: []string{"https://shop.example.org"}})
//	mux.Handle("/enclave/", host)
//
// Package enclave/app does this for you. Package enclave/webhost/client is the client side.
//
// As in package mailbox, a letter is a message from a client to the app, and a post is a message that the app keeps for a client.
// The host serves these routes below its path:
//
//	GET  attestation    returns evidence, and the key that letters are encrypted to (package attested)
//	POST deliver        delivers a letter to the mailbox; the response is encrypted
//	POST poll           asks for posts, and may wait for one; the response is encrypted
//	GET  readyz         reports whether this instance of the app can accept letters, for load balancers
//	GET  openapi.json   describes these routes
//
// All contents are end-to-end encrypted or attested. So TLS can terminate anywhere, and proxies can rewrite paths, buffer and retry.
// An HTTP error response (a problem document) is neither encrypted nor authenticated, and proves nothing.
package webhost
