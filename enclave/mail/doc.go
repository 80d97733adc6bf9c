// Package mail encrypts messages to enclaves end to end, so that hosts and proxies on the way cannot read or change them.
// There are two message formats, letters and requests.
//
// A letter has an authenticated sender and a sequence number, and can have any length. Its responses, called answers, can
// be sent much later:
//
//	letter, answers, err := sender.Seal(to, info, mail.NewHeading("orders"), body)
//	…
//	l, err := identity.OpenLetter(letter, info)      // l.Sender is authenticated
//	body, err := l.Body(limit)                       // or read l, which may be larger than memory
//	err = order.Accept(tx, l)                        // in the transaction that acts on it
//	answer, err := l.ReturnAddress().Seal(nil, 1, result)
//
// A request gets one immediate reply, and its caller needs only the enclave's public key:
//
//	to, err := mail.ParseRecipient(pub)              // from the key service, signed
//	sealed, reply, err := mail.SealRequest(to, info, aad, body)
//	…                                                // send sealed, receive answer
//	body, err := reply.Open(aad, answer)
//
// The enclave has the private key, which the key service releases only to it:
//
//	body, reply, err := identity.OpenRequest(info, aad, sealed)
//	answer, err := reply.Seal(aad, result)
//
// info names the purpose of the message (protocol, function, code), and aad is associated data that is sent outside of it.
// Sender and receiver must use the same values for both. As in HPKE, to seal a message means to encrypt and authenticate it.
//
// Most apps use package enclave/app, which has built-in support for letters. Package enclave/mailbox stores letters and
// answers in an app's store, and enclave/webhost transports them over HTTP.
//
// # Letters
//
// The host can read the envelope in the [Heading]. It also sees the timing and the padded size ([Padding]).
//
// A sender numbers its letters on each topic, and each letter names its predecessor. That lets an [Order] detect a letter
// that is replayed, missing or out of order. The receiver stores the Order's state. The receiver can also store a
// [ReturnAddress], and the sender its [Answers], until there is an answer.
//
// Each key belongs to a [Suite]: X25519, P-256, or ML-KEM-768 with X25519. DESIGN.md beside this file describes the
// format, and testdata/v2.json has test vectors.
//
// # Requests
//
// A request does not authenticate its sender. Anyone can send one, so the receiver must authorize it by its content. It
// also opens every time it is delivered, so the receiver must detect replays. Use letters to get both built in.
//
// Requests use the standard library's HPKE (RFC 9180) in base mode, with DHKEM(X25519, HKDF-SHA256), HKDF-SHA256 and
// ChaCha20-Poly1305. The encrypted part of a request contains a fresh public key of the caller, and the reply is sealed to
// that key. The reply's info contains a secret that is exported from the request's HPKE context. So only the receiver of
// the request can reply, a reply opens only for its own request, and a reply stays secret if the enclave's key leaks later.
//
// A [Line] saves most of the work when a caller sends many requests. It uses one key agreement in each direction for a
// minute. HKDF-SHA256 derives each message's key from that agreement, a random salt and info. The properties above also
// hold for these messages, with two exceptions. The host can see which messages belong to one Line. And a reply stays
// secret only if the enclave's key leaks more than a minute later.
//
// info and aad are framed under a versioned label. Plaintexts are padded to a power of two, and to at least 1 KiB.
package mail
