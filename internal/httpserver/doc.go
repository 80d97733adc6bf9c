// Package httpserver serves HTTP to clients that may be slow, silent, many or hostile.
//
//	err := httpserver.Server{Handler: h, Log: log}.Serve(ctx, listener)
//
// The server runs until ctx ends. It then stops accepting requests, and gives those in progress a grace period. These
// limits apply without any configuration:
//
//   - All clients share a [Room], a capacity limit on their connections and on the memory of their requests and
//     responses. At the limit, the server evicts a connection of the source that uses the most, so a new client is
//     always accepted. Evictions are logged once a minute.
//   - A request header has a maximum size, and must arrive within 10 seconds.
//   - Request bodies and responses must make progress within [Stall]. A stream may therefore last for hours, while a
//     stalled client is disconnected. [Pace] is stricter, and [Server.Read] and [Server.Write] limit whole requests.
//   - Idle connections time out.
//
// [Write] sends a response that no client can take for complete if it was cut short. [Refuse] writes an RFC 9457 error response,
// and [ReadBody] reads a body with a size limit.
//
// Waiting connections occupy no thread, so all of this works in an EGo enclave, which has 30 threads and no signals.
package httpserver
