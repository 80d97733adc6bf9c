// Encrypts messages to an app, and decrypts its responses. This is format 2 of the Go package enclave/mail, which calls them letters and
// answers. That package's design document gives the reasons for the format.

import { CipherSuite, DhkemP256HkdfSha256, DhkemX25519HkdfSha256, ExportOnly, HkdfSha256 } from '@hpke/core';

import { withAlgorithm } from './attest/errors.js';
import { concat, equal, framed, isZero, uint64, utf8, viewOf, type Bytes } from './bytes.js';
import { malformedResponse } from './errors.js';
import type { Padding } from './padding.js';

/** The HPKE suites, by the key type in an app’s attestation. id names the suite in a header, and encSize is the size of its encapsulated key. */
const suites = {
	x25519: { id: 1, encSize: 32, hpke: new CipherSuite({ kem: new DhkemX25519HkdfSha256(), kdf: new HkdfSha256(), aead: new ExportOnly() }) },
	p256: { id: 2, encSize: 65, hpke: new CipherSuite({ kem: new DhkemP256HkdfSha256(), kdf: new HkdfSha256(), aead: new ExportOnly() }) },
} as const;

export type Suite = keyof typeof suites;

export const isSuite = (name: string): name is Suite => Object.hasOwn(suites, name);

// Both directions begin with a header: a version, the suite's id, and the size of the envelope in two bytes. The envelope is
// authenticated but not encrypted. The encapsulated key and the encrypted chunks follow it.
const letterVersion = 3;
const answerVersion = 4;
const headerSize = 4;

// A chunk consists of a length field, that many bytes of content, and zeros as padding. Encryption adds the tag.
const chunkSize = 64 << 10;
const lengthSize = 4;
const tagSize = 16;

/** The label under which HPKE exports the key for the chunks. */
const payloadLabel = 'claviger/mail/payload/v2';

/** The identity that signs letters. The app recognises a sender by its public key. */
export interface Sender { key: Bytes; sign: (message: Bytes) => Promise<Bytes> }

/** Returns the sender for a key pair, which must be Ed25519 or ECDSA with P-256. */
export async function senderOf({ publicKey, privateKey }: CryptoKeyPair): Promise<Sender> {
	const key = new Uint8Array(await crypto.subtle.exportKey('raw', publicKey));
	if (key.length !== 32 && key.length !== 65) throw new TypeError('a sender key must be Ed25519 or ECDSA P-256');
	const algorithm = { name: publicKey.algorithm.name, hash: 'SHA-256' };
	return { key, sign: async (message) => new Uint8Array(await crypto.subtle.sign(algorithm, privateKey, message)) };
}

/** Returns a sender with a new key pair. It falls back to P-256, because some browsers do not support Ed25519. */
export async function newSender(): Promise<Sender> {
	const generate = async (algorithm: EcKeyGenParams | AlgorithmIdentifier) => {
		const pair = await crypto.subtle.generateKey(algorithm, false, ['sign', 'verify']) as CryptoKeyPair;
		return senderOf(pair);
	};
	return generate({ name: 'Ed25519' }).catch(() => generate({ name: 'ECDSA', namedCurve: 'P-256' }));
}

/** The position of a letter. The letters of one sender on one topic are numbered from 1, and each has the id of the one before it. */
export interface Heading { topic: string; sequence: number; id: Bytes; previous: Bytes }

/** An encrypted letter, and a function that decrypts the answers to it in their order. */
export interface SealedLetter { letter: Bytes; open: (sealed: Bytes) => Promise<Bytes> }

/** Signs a letter, and encrypts it to the public key to. The app can decrypt it only with the same info, which states its purpose. */
export async function sealLetter(suite: Suite, to: Bytes, from: Sender, info: string, heading: Heading, body: Bytes, padding: Padding): Promise<SealedLetter> {
	const { id, hpke } = suites[suite];
	const suiteID = Uint8Array.of(id);
	const envelope = new Uint8Array(0);

	// The app encrypts its answers to this key pair.
	const replyPair = await withAlgorithm(suite, () => hpke.kem.generateKeyPair());
	const replyKey = new Uint8Array(await hpke.kem.serializePublicKey(replyPair.publicKey));

	const context = await hpke.createSenderContext({
		recipientPublicKey: await hpke.kem.deserializePublicKey(to.slice().buffer),
		info: framed('claviger/mail/letter/v2', suiteID, utf8(info), envelope).buffer,
	});
	const exportSecret = async (label: string) => new Uint8Array(await context.export(utf8(label).buffer, 32));

	// The signature binds the sender to this recipient and this HPKE context.
	const binder = await exportSecret('claviger/mail/binder/v2');
	const signature = await from.sign(framed('claviger/mail/sender/v2', suiteID, to, binder));
	const head = framed('claviger/mail/head/v2', heading.id, heading.previous, uint64(heading.sequence), utf8(heading.topic), from.key, signature, replyKey);
	const chunks = await sealChunks(await exportSecret(payloadLabel), concat(head, body), padding);

	const answerSecret = await exportSecret('claviger/mail/answer-secret/v2');
	let nextAnswer = 1;
	return {
		letter: concat(Uint8Array.of(letterVersion, id, 0, 0), new Uint8Array(context.enc), ...chunks),
		open: async (sealed) => openAnswer(suite, replyPair.privateKey, answerSecret, nextAnswer++, sealed),
	};
}

/** Decrypts the answer with this number. Only the recipient of the letter knows answerSecret, so nobody else can have written the answer. */
export async function openAnswer(suite: Suite, recipientKey: CryptoKey, answerSecret: Bytes, number: number, sealed: Bytes): Promise<Bytes> {
	const { id, encSize, hpke } = suites[suite];
	const [version, suiteID, sizeHigh = 0, sizeLow = 0] = sealed;
	const encOffset = headerSize + sizeHigh * 256 + sizeLow;
	const chunksOffset = encOffset + encSize;
	if (version !== answerVersion || suiteID !== id || sealed.length < chunksOffset) throw malformedResponse();

	const envelope = sealed.subarray(headerSize, encOffset);
	const context = await hpke.createRecipientContext({
		recipientKey,
		enc: sealed.slice(encOffset, chunksOffset).buffer,
		info: framed('claviger/mail/answer/v2', Uint8Array.of(id), answerSecret, envelope).buffer,
	});
	const key = new Uint8Array(await context.export(utf8(payloadLabel).buffer, 32));
	const contents = await openChunks(key, sealed.subarray(chunksOffset));

	const head = framed('claviger/mail/answer-head/v2', uint64(number));
	if (!equal(contents.subarray(0, head.length), head)) throw malformedResponse();
	return contents.subarray(head.length);
}

const importAESKey = (key: Bytes) => crypto.subtle.importKey('raw', key, 'AES-GCM', false, ['encrypt', 'decrypt']);

/** The nonce of a chunk holds its index and whether it is the last one, so chunks cannot be reordered or cut off. */
function chunkParameters(index: number, isLast: boolean): AesGcmParams {
	return { name: 'AES-GCM', iv: concat(new Uint8Array(3), uint64(index), Uint8Array.of(isLast ? 1 : 0)) };
}

async function sealChunks(key: Bytes, contents: Bytes, padding: Padding): Promise<Bytes[]> {
	const capacity = chunkSize - lengthSize;
	const chunksWithContent = Math.max(1, Math.ceil(contents.length / capacity));
	const neededSize = contents.length + chunksWithContent * lengthSize;
	const paddedSize = Math.max(neededSize, padding(neededSize));
	if (!Number.isSafeInteger(paddedSize)) throw new RangeError('padding must return an integer');

	const aesKey = await importAESKey(key);
	const count = Math.ceil(paddedSize / chunkSize);
	const chunks: Bytes[] = [];
	for (let i = 0; i < count; i++) {
		const isLast = i === count - 1;
		const content = contents.subarray(i * capacity, (i + 1) * capacity);
		const chunk = new Uint8Array(isLast ? Math.max(lengthSize, paddedSize - i * chunkSize) : chunkSize);
		viewOf(chunk).setUint32(0, content.length);
		chunk.set(content, lengthSize);
		chunks.push(new Uint8Array(await crypto.subtle.encrypt(chunkParameters(i, isLast), aesKey, chunk)));
	}
	return chunks;
}

async function openChunks(key: Bytes, sealed: Bytes): Promise<Bytes> {
	const aesKey = await importAESKey(key);
	const sealedChunkSize = chunkSize + tagSize;
	const count = Math.max(1, Math.ceil(sealed.length / sealedChunkSize));
	const contents: Bytes[] = [];
	let contentHasEnded = false;
	for (let i = 0; i < count; i++) {
		const ciphertext = sealed.subarray(i * sealedChunkSize, (i + 1) * sealedChunkSize);
		const plaintext = await crypto.subtle.decrypt(chunkParameters(i, i === count - 1), aesKey, ciphertext).catch(() => {
			throw malformedResponse();
		});
		const chunk = new Uint8Array(plaintext);
		if (chunk.length < lengthSize) throw malformedResponse();

		const size = viewOf(chunk).getUint32(0);
		const end = lengthSize + size;
		if (end > chunk.length || !isZero(chunk.subarray(end))) throw malformedResponse();
		// Only padding may follow a chunk that is not full.
		if (contentHasEnded && size > 0) throw malformedResponse();
		contentHasEnded = end < chunkSize;
		contents.push(chunk.subarray(lengthSize, end));
	}
	return concat(...contents);
}
