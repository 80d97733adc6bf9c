// Package files is the door --files of the agent. It keeps secrets and a certificate as files in memory, and signals programs at changes.
//
//	DIR/secrets/NAME    a secret, byte for byte; a rename replaces it
//	DIR/tls             a link to a directory; one rename replaces all its files
//	DIR/tls/key.pem     the private key, as PKCS #8
//	DIR/tls/cert.pem    the whole chain
//	DIR/tls/both.pem    chain and key, for programs that can take both from one read
//	DIR/tls/bundle.pem  the CAs to trust
//
// A refusal removes all files, and so does the agent's end. An absent cluster removes only a certificate that has ended.
package files
