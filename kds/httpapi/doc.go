// Package httpapi is not part of the supported API, and can change in any release.
//
// It serves the key derivation service over HTTP. It accepts strict JSON,
// and answers with JSON or RFC 9457 problem documents. Its routes use gorilla/mux. It decides nothing about keys.
//
// It runs over attested channels (see [Server], [InFrames] and package ratls), or over EGo's TLS, which has the evidence in the
// certificate. The client's evidence comes from the connection, never from the request. Only the routes marked public answer a
// client without evidence. Every other route refuses such a client before it reads the body. A request reaches the [Service] only
// if its body is within the limit, is one JSON value without unknown or repeated keys, and passes the bounds of its type.
//
// An enclave's channel ends with the first answer after 15 minutes, so the enclave has to show evidence again. A channel that is
// still open after 20 minutes gets only the answer "busy". These limits do not apply to EGo's TLS.
//
// Every answer names the node's revision of the API. A reply has only the fields that its client knows. Package api has the rules
// for extending the API.
//
// Every member answers. A member that knows the leader and cannot reach it answers 307, with code "not_leader" and the leader's
// address in Location. A cluster without quorum answers 503 with code "no_quorum". A cluster with too many requests answers 503
// with code "busy". A fault of the service is logged here, and answered with code "internal" and no detail.
//
// [Plain] serves the public, signed part of the API over plain HTTP or HTTPS, for clients that cannot speak attested TLS.
//
// Health, readiness and metrics are for the operator's network and live in [Admin], on a listener of its own.
package httpapi
