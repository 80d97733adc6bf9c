// Package exchange carries HTTP requests and responses between Claviger's own programs, in a simple framed protocol. It costs
// less than HTTP/2, because each message is a single frame that is written at once.
//
// A [Server] wraps an http.Server, and serves framed connections with the same handler. A [Pool] is the client. Both ends must
// already know that a connection is framed; package ratls negotiates the protocol in its handshake.
//
// A request consists of method, target, host, headers and body. A response consists of status, headers and body. There are no
// streams, trailers or upgrades. The headers Date and Content-Length belong to HTTP's own framing, and are omitted. As in
// HTTP/2, a handler can end a connection with the header "Connection: close". The server still answers the requests that it
// has already received.
//
// # Format
//
// A frame consists of a 4-byte length, a 1-byte kind, and contents of that length (see package framing). Numbers are
// big-endian. A string has a 4-byte length prefix. The kinds and their contents are:
//
//	1 request   id (4 bytes), head, body. The head is a string that contains more strings: the method, the target, the host,
//	            and the name and value of each header.
//	2 response  id, head, body. The head contains the status as three digits, and the headers.
//	3 cancel    id. The client no longer waits for this response, but the server still sends it.
//	4 ping      any 4 bytes.
//	5 pong      the 4 bytes of the ping.
//	6 closing   the id of the last request that the server will answer. It has not processed later requests, so the client
//	            sends them again on another connection.
//
// Ids increase from 1. Up to [MaxRequests] requests run concurrently, and responses may arrive in any order. Either end closes
// the connection if its peer violates the protocol.
//
// The protocol for function calls adds more kinds. It reads and writes the same frames, with [Input] and [AppendFrame].
package exchange
