// Package httpserver serves HTTP to clients that may be slow, silent, many or hostile.
//
//	err := httpserver.Server{Handler: h, Log: log}.Serve(ctx, listener)
//
// The server runs until ctx ends. Then it takes no more requests, and those in progress have a moment to finish. What clients can take
// is bounded without any setting:
//
//   - All clients share a [Room], which bounds their connections and the memory of their requests and answers. A full room closes a
//     connection of the source that has most of it, so a newcomer is always let in. The log says once a minute how many were closed.
//   - A header has a size, and 10 seconds.
//   - Each part of a body has to come, and each part of an answer has to be taken, within [Stall]. So a call or a stream may last for
//     hours, and a client that has stopped may not. [Pace] is stricter, and [Server.Read] and [Server.Write] bound whole requests.
//   - A connection without a request ends after a while.
//
// [Refuse] writes a refusal as RFC 9457 wants it, and [ReadBody] reads a body that has a bound.
//
// Connections wait without a thread, so all of this works in an EGo enclave, which has 30 threads and no signals.
package httpserver
