// Package httpapi (for Claviger's own daemons) puts the key derivation service on HTTP: gorilla/mux routes, strict JSON in,
// JSON or RFC 9457 problem documents out. It decides nothing about keys.
//
// It runs over attested channels (see [Server], [InFrames] and package ratls), or over TLS whose certificates hold evidence, as EGo makes them:
// who asks is read from the connection, never from the request. [Public] lists the endpoints that answer a client without evidence; every other route refuses one before its
// body is read. A request reaches the [Service] only when its body is within the limit, is one JSON value without unknown
// or repeated keys, and passes the bounds of its type.
//
// An enclave's channel ends with the first answer after 15 minutes, so the enclave has to show evidence again. A channel that is still
// open after 20 minutes gets "busy" in place of answers.
//
// Every answer says the revision of the API that the node speaks, and a reply has only what its client knows: package api says how
// the API grows.
//
// Every member answers; one that knows the leader and cannot reach it says 307 with code "not_leader" and the leader's
// address in Location; a cluster without quorum answers 503 with code "no_quorum", one that is full of requests with code "busy".
// A fault of the service is logged here and answered with code "internal", without detail.
//
// [Plain] is the part for those who cannot speak attested TLS: what is public and signed, for a server of plain HTTP or HTTPS.
//
// Health, readiness and metrics are for the operator's network and live in [Admin], on a listener of its own.
package httpapi
