// Letters to an enclave app, and the answers to them: format 2 of the Go package enclave/mail, whose design says why it is so.

import { CipherSuite, DhkemP256HkdfSha256, DhkemX25519HkdfSha256, ExportOnly, HkdfSha256 } from '@hpke/core';

import { concat, equal, framed, utf8, type Bytes } from './bytes.js';
import type { Padding } from './padding.js';

/** The kinds of keys that letters are sealed to, by the name that an app’s attestation has. */
const suites = {
	x25519: { number: 1, encoded: 32, hpke: new CipherSuite({ kem: new DhkemX25519HkdfSha256(), kdf: new HkdfSha256(), aead: new ExportOnly() }) },
	p256: { number: 2, encoded: 65, hpke: new CipherSuite({ kem: new DhkemP256HkdfSha256(), kdf: new HkdfSha256(), aead: new ExportOnly() }) },
} as const;

export type Suite = keyof typeof suites;

export const isSuite = (name: string): name is Suite => Object.hasOwn(suites, name);

const letterVersion = 3, answerVersion = 4, chunkSize = 64 << 10, tagSize = 16, lengthSize = 4;

const malformed = () => new TypeError('the response is malformed');

const exports = { payload: 'claviger/mail/payload/v2', binder: 'claviger/mail/binder/v2', answer: 'claviger/mail/answer-secret/v2' };

/** Who writes letters: a key that the receiver recognises. */
export interface Sender { key: Bytes; sign: (message: Bytes) => Promise<Bytes> }

/** Returns the sender with a pair of Ed25519 or ECDSA with P-256. */
export async function senderOf({ publicKey, privateKey }: CryptoKeyPair): Promise<Sender> {
	const key = new Uint8Array(await crypto.subtle.exportKey('raw', publicKey)), algorithm = { name: publicKey.algorithm.name, hash: 'SHA-256' };
	if (key.length !== 32 && key.length !== 65) throw new TypeError('a sender key must be Ed25519 or ECDSA P-256');
	return { key, sign: async (message) => new Uint8Array(await crypto.subtle.sign(algorithm, privateKey, message)) };
}

/** Makes a sender whom nobody has seen before. */
export async function newSender(): Promise<Sender> {
	const make = async (algorithm: EcKeyGenParams | AlgorithmIdentifier) => senderOf(await crypto.subtle.generateKey(algorithm, false, ['sign', 'verify']) as CryptoKeyPair);
	return make({ name: 'Ed25519' }).catch(() => make({ name: 'ECDSA', namedCurve: 'P-256' })); // some browsers lack Ed25519
}

/** Where a letter belongs: the letters of one sender on one topic are numbered from 1, and name the one before. */
export interface Heading { topic: string; sequence: number; id: Bytes; previous: Bytes }

/** Opens the answers to one letter, in their order. */
export type AnswerOpener = (sealed: Bytes) => Promise<Bytes>;

/** Seals a letter. info says what it is for. */
export async function sealLetter(suite: Suite, to: Bytes, from: Sender, info: string, heading: Heading, body: Bytes, padding: Padding): Promise<{ letter: Bytes; open: AnswerOpener }> {
	const { number, hpke } = suites[suite], kind = Uint8Array.of(number), envelope = new Uint8Array(0);
	const reply = await hpke.kem.generateKeyPair(), replyKey = new Uint8Array(await hpke.kem.serializePublicKey(reply.publicKey));
	const recipientPublicKey = await hpke.kem.deserializePublicKey(to.slice().buffer);
	const sender = await hpke.createSenderContext({ recipientPublicKey, info: framed('claviger/mail/letter/v2', kind, utf8(info), envelope).buffer });
	const secret = async (name: string) => new Uint8Array(await sender.export(utf8(name).buffer, 32));
	const signature = await from.sign(framed('claviger/mail/sender/v2', kind, to, await secret(exports.binder)));
	const head = framed('claviger/mail/head/v2', heading.id, heading.previous, count(heading.sequence), utf8(heading.topic), from.key, signature, replyKey);
	const chunks = await sealChunks(await secret(exports.payload), concat(head, body), padding), answerSecret = await secret(exports.answer);
	let next = 1;
	return {
		letter: concat(Uint8Array.of(letterVersion, number, 0, 0), new Uint8Array(sender.enc), ...chunks),
		open: async (sealed) => openAnswer(suite, reply.privateKey, answerSecret, next++, sealed),
	};
}

/** Opens an answer of this number. Only who could open the letter can have written it. */
export async function openAnswer(suite: Suite, recipientKey: CryptoKey, answerSecret: Bytes, number: number, sealed: Bytes): Promise<Bytes> {
	const { number: kind, encoded, hpke } = suites[suite], size = (sealed[2] ?? 0) << 8 | (sealed[3] ?? 0), envelope = sealed.subarray(4, 4 + size);
	if (sealed[0] !== answerVersion || sealed[1] !== kind || sealed.length < 4 + size + encoded) throw malformed();
	const recipient = await hpke.createRecipientContext({
		recipientKey, enc: sealed.slice(4 + size, 4 + size + encoded).buffer, info: framed('claviger/mail/answer/v2', Uint8Array.of(kind), answerSecret, envelope).buffer,
	});
	const contents = await openChunks(new Uint8Array(await recipient.export(utf8(exports.payload).buffer, 32)), sealed.subarray(4 + size + encoded));
	const head = framed('claviger/mail/answer-head/v2', count(number));
	if (!equal(contents.subarray(0, head.length), head)) throw malformed();
	return contents.subarray(head.length);
}

/** Eight bytes, big endian. */
function count(n: number): Bytes {
	const out = new Uint8Array(8);
	new DataView(out.buffer).setBigUint64(0, BigInt(n));
	return out;
}

const box = (key: Bytes) => crypto.subtle.importKey('raw', key, 'AES-GCM', false, ['encrypt', 'decrypt']);

/** A chunk is sealed with its place, and whether it is the last one. */
const place = (i: number, last: boolean) => ({ name: 'AES-GCM', iv: concat(new Uint8Array(3), count(i), Uint8Array.of(last ? 1 : 0)) });

async function sealChunks(key: Bytes, contents: Bytes, padding: Padding): Promise<Bytes[]> {
	const room = chunkSize - lengthSize, used = Math.max(1, Math.ceil(contents.length / room)), needed = contents.length + used * lengthSize;
	const size = Math.max(needed, padding(needed));
	if (!Number.isSafeInteger(size)) throw new RangeError('padding must return an integer');
	const aes = await box(key), all = Math.ceil(size / chunkSize), chunks: Bytes[] = [];
	for (let i = 0; i < all; i++) {
		const piece = contents.subarray(i * room, (i + 1) * room), chunk = new Uint8Array(i < all - 1 ? chunkSize : Math.max(lengthSize, size - i * chunkSize));
		new DataView(chunk.buffer).setUint32(0, piece.length);
		chunk.set(piece, lengthSize);
		chunks.push(new Uint8Array(await crypto.subtle.encrypt(place(i, i === all - 1), aes, chunk)));
	}
	return chunks;
}

async function openChunks(key: Bytes, sealed: Bytes): Promise<Bytes> {
	const aes = await box(key), pieces: Bytes[] = [], step = chunkSize + tagSize, all = Math.max(1, Math.ceil(sealed.length / step));
	let ended = false;
	for (let i = 0; i < all; i++) {
		const chunk = new Uint8Array(await crypto.subtle.decrypt(place(i, i === all - 1), aes, sealed.subarray(i * step, (i + 1) * step)).catch(() => { throw malformed(); }));
		const n = chunk.length < lengthSize ? Infinity : new DataView(chunk.buffer).getUint32(0), end = lengthSize + n;
		// Once a chunk has room, only padding follows.
		if (end > chunk.length || n > 0 && ended || chunk.subarray(end).some((b) => b !== 0)) throw malformed();
		ended = end < chunkSize;
		pieces.push(chunk.subarray(lengthSize, end));
	}
	return concat(...pieces);
}
