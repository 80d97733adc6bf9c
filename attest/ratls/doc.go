// Package ratls combines remote attestation with TLS 1.3. The ends of a channel prove which enclave holds the keys of
// that connection. Neither side sends or reads application data before it has verified the other.
//
// The TLS layer authenticates only keys. Each side presents one leaf certificate (P-256 or Ed25519), of which only the
// public key is used. ALPN is "claviger/3", "claviger/2" or "claviger/1", the version is exactly 1.3, and session tickets are
// disabled, so every connection is attested. After the TLS handshake the two sides exchange four frames:
//
//  1. client → server: the protocol that will run over the channel, and whether the client wants evidence
//  2. server → client: cluster id, epoch, whether evidence is wanted, the server's evidence
//  3. client → server: the client's evidence
//  4. server → client: accepted
//
// Either side may send a refusal in place of its frame; it reaches the peer as a [*RefusedError].
//
// Evidence is a quote whose 64 bytes of report data are
//
//	SHA-512(CBOR["claviger/ratls/v1", protocol, role, cluster id, epoch, exporter, client key, server key])
//
// where exporter is the 32 bytes that RFC 8446 section 7.5 exports for "EXPORTER-claviger-ratls-1", and the keys are
// the SHA-256 hashes of the two SubjectPublicKeyInfo structures. Each field prevents an attack:
//
//   - The exporter prevents replay, and relaying into another connection.
//   - The keys identify both ends, because the exporter does not cover the client's certificate. They must differ.
//   - The role prevents reflection.
//   - The protocol, cluster id and epoch prevent genuine evidence from being used for another purpose, cluster or
//     epoch.
//
// The report data does not cover the collateral and the attachment. TLS protects them under the attested key, and the
// code that uses them must verify them.
//
// Over "claviger/2" a side may instead present the reusable quote of its [Boot], whose key signs the bytes above for
// each channel. Over "claviger/3" a server also compresses that evidence, and a client may send its first request
// right after frame 3; see [Config].Pipeline.
//
// This package does not decide which enclaves are acceptable. [Config].Verify does. If Verify is nil, the peer is
// identified only by its key.
//
// # Key-bound TLS
//
// Plain EGo and Open Enclave programs do not implement this protocol. For them, [KeyBoundConfig] embeds the evidence in
// the certificate, with the hash of the public key as report data. Such evidence proves only that a genuine enclave
// generated the key at some time. The certificate is valid for any connection, role and peer as long as the key exists.
// This mode has its own API, [KeyBoundPeer] and [KeyBoundFromContext], so that its evidence cannot be mistaken for
// channel-bound evidence. Neither mode falls back to the other.
//
// # HTTP
//
// [ConfigureServer] prepares an http.Server to serve HTTP/1.1 and HTTP/2 on listeners of both modes. [Dialer] and
// [KeyBoundDialer] each provide a [Transport]. [RequireChannelBound] restricts a handler to attested channels.
//
// DESIGN.md describes the formats, their sources, and the limits of each mode.
package ratls
