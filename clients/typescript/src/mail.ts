// One request sealed to an enclave's key, and one reply to its caller: HPKE (RFC 9180), base mode, with X25519, HKDF-SHA256 and
// ChaCha20-Poly1305. Plaintexts are padded to powers of two, so the host learns a size bucket.

import { Chacha20Poly1305 } from '@hpke/chacha20poly1305';
import { CipherSuite, DhkemX25519HkdfSha256, HkdfSha256 } from '@hpke/core';

import { concat, equal, framed, utf8, type Bytes } from './bytes.js';

const suite = new CipherSuite({ kem: new DhkemX25519HkdfSha256(), kdf: new HkdfSha256(), aead: new Chacha20Poly1305() });

const version = 1, keySize = 32, tagSize = 16, prefix = keySize + 4, least = 1 << 10, most = 4 << 20;

function bucket(n: number): number {
	let b = least;
	while (b < n) b *= 2;
	return b;
}

function pad(key: Uint8Array, plaintext: Uint8Array): Bytes {
	if (prefix + plaintext.length > most) throw new RangeError('the message is too large');
	const out = new Uint8Array(bucket(prefix + plaintext.length));
	out.set(key);
	new DataView(out.buffer).setUint32(keySize, plaintext.length);
	out.set(plaintext, prefix);
	return out;
}

function unpad(padded: Uint8Array): { key: Uint8Array; plaintext: Uint8Array } {
	const n = padded.length < least ? -1 : new DataView(padded.buffer, padded.byteOffset).getUint32(keySize);
	if (n < 0 || n > most || bucket(prefix + n) !== padded.length || padded.subarray(prefix + n).some((b) => b !== 0)) {
		throw new TypeError('the response is malformed');
	}
	return { key: padded.subarray(0, keySize), plaintext: padded.slice(prefix, prefix + n) };
}

/** Opens the reply to one request. */
export type Opener = (sealed: Uint8Array) => Promise<Uint8Array>;

/** Seals plaintext to a raw X25519 key. info says what the message is for. */
export async function seal(to: Bytes, info: Uint8Array, plaintext: Uint8Array): Promise<{ sealed: Bytes; open: Opener }> {
	const reply = await suite.kem.generateKeyPair();
	const replyKey = new Uint8Array(await suite.kem.serializePublicKey(reply.publicKey));
	const recipientPublicKey = await suite.kem.deserializePublicKey(to.buffer);
	const sender = await suite.createSenderContext({ recipientPublicKey, info: framed('claviger/mail/request/v1', info).buffer });
	const ciphertext = await sender.seal(pad(replyKey, plaintext).buffer);
	const secret = new Uint8Array(await sender.export(utf8('claviger/mail/reply-secret/v1').buffer, 32));
	const replyInfo = framed('claviger/mail/reply/v1', secret, info).buffer;
	return {
		sealed: concat(Uint8Array.of(version), new Uint8Array(sender.enc), new Uint8Array(ciphertext)),
		async open(sealed) {
			if (sealed[0] !== version || sealed.length < 1 + keySize + least + tagSize) throw new TypeError('the response is malformed');
			const recipient = await suite.createRecipientContext({ recipientKey: reply.privateKey, enc: sealed.slice(1, 1 + keySize).buffer, info: replyInfo });
			const { key, plaintext } = unpad(new Uint8Array(await recipient.open(sealed.slice(1 + keySize).buffer)));
			if (!equal(key, new Uint8Array(keySize))) throw new TypeError('the response is malformed');
			return plaintext;
		},
	};
}
