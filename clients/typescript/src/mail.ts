// Encrypts one request to an enclave's key, and decrypts the one reply. It uses HPKE (RFC 9180) in base mode, with X25519, HKDF-SHA256
// and ChaCha20-Poly1305. Plaintexts are padded to a power of two, so the host learns only their rough size.

import { Chacha20Poly1305 } from '@hpke/chacha20poly1305';
import { CipherSuite, DhkemX25519HkdfSha256, HkdfSha256 } from '@hpke/core';

import { withAlgorithm } from './attest/errors.js';
import { concat, framed, isZero, utf8, viewOf, type Bytes } from './bytes.js';
import { malformedResponse } from './errors.js';

const suite = new CipherSuite({ kem: new DhkemX25519HkdfSha256(), kdf: new HkdfSha256(), aead: new Chacha20Poly1305() });

// A message consists of the version, the encapsulated key and the ciphertext.
const version = 1;
const keySize = 32;
const tagSize = 16;
const ciphertextOffset = 1 + keySize;

// A padded plaintext consists of the public key for the reply, the size of the content in four bytes, the content, and zeros.
// In a reply, the key is all zeros.
const contentOffset = keySize + 4;
const minPaddedSize = 1 << 10;
const maxPaddedSize = 4 << 20;

function paddedSize(contentSize: number): number {
	let size = minPaddedSize;
	while (size < contentOffset + contentSize) size *= 2;
	return size;
}

function padRequest(replyKey: Uint8Array, content: Uint8Array): Bytes {
	if (contentOffset + content.length > maxPaddedSize) throw new RangeError('the message is too large');
	const padded = new Uint8Array(paddedSize(content.length));
	padded.set(replyKey);
	viewOf(padded).setUint32(keySize, content.length);
	padded.set(content, contentOffset);
	return padded;
}

function unpadReply(padded: Uint8Array): Uint8Array {
	if (padded.length < minPaddedSize) throw malformedResponse();
	const size = viewOf(padded).getUint32(keySize);
	if (size > maxPaddedSize || paddedSize(size) !== padded.length) throw malformedResponse();
	const end = contentOffset + size;
	if (!isZero(padded.subarray(0, keySize)) || !isZero(padded.subarray(end))) throw malformedResponse();
	return padded.slice(contentOffset, end);
}

/** Decrypts the reply to one request. */
export type Opener = (sealed: Uint8Array) => Promise<Uint8Array>;

/** Encrypts a request to a raw X25519 public key. The enclave can decrypt it only with the same info, which states its purpose. */
export async function sealRequest(to: Bytes, info: Uint8Array, plaintext: Uint8Array): Promise<{ sealed: Bytes; open: Opener }> {
	const replyPair = await withAlgorithm('X25519', () => suite.kem.generateKeyPair());
	const replyKey = new Uint8Array(await suite.kem.serializePublicKey(replyPair.publicKey));
	const recipientPublicKey = await suite.kem.deserializePublicKey(to.buffer);
	const sender = await suite.createSenderContext({ recipientPublicKey, info: framed('claviger/mail/request/v1', info).buffer });
	const ciphertext = await sender.seal(padRequest(replyKey, plaintext).buffer);

	// Only the recipient of the request can derive this secret, so it authenticates the reply.
	const secret = new Uint8Array(await sender.export(utf8('claviger/mail/reply-secret/v1').buffer, 32));
	const replyInfo = framed('claviger/mail/reply/v1', secret, info).buffer;
	return {
		sealed: concat(Uint8Array.of(version), new Uint8Array(sender.enc), new Uint8Array(ciphertext)),
		async open(reply) {
			if (reply[0] !== version || reply.length < ciphertextOffset + minPaddedSize + tagSize) throw malformedResponse();
			const enc = reply.slice(1, ciphertextOffset).buffer;
			const recipient = await suite.createRecipientContext({ recipientKey: replyPair.privateKey, enc, info: replyInfo });
			const padded = await recipient.open(reply.slice(ciphertextOffset).buffer);
			return unpadReply(new Uint8Array(padded));
		},
	};
}
