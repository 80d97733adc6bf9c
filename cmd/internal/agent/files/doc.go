// Package files implements the agent's --files endpoint. It keeps secrets and a certificate as files on an in-memory file
// system, and signals programs when the files change.
//
//	DIR/secrets/NAME    a secret, byte for byte; it is replaced atomically
//	DIR/tls             a link to a directory; all of its files are replaced in one atomic step
//	DIR/tls/key.pem     the private key, as PKCS #8
//	DIR/tls/cert.pem    the whole chain
//	DIR/tls/both.pem    chain and key, for programs that can load both with one read
//	DIR/tls/bundle.pem  the CAs to trust
//
// The agent removes all files when the cluster refuses the guest, and when the agent exits. While the cluster is unavailable,
// it only removes a certificate that has expired.
package files
