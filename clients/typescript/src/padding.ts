// The paddings of mail messages, as in the Go package enclave/mail.

/** Takes the number of bytes that a message needs, and returns its padded size. A smaller result means no padding. */
export type Padding = (needed: number) => number;

const least = 1024;

/** Pads to the next multiple of size. If size exceeds your largest message, all messages look alike. */
export const fixedPadding = (size: number): Padding => (n) => Math.ceil(n / size) * size;

/** Pads to the next power of two, and above 4 MiB to the next eighth of one. */
export const powersOfTwo: Padding = (n) => {
	const power = 2 ** Math.ceil(Math.log2(Math.max(n, least)));
	return power <= 4 << 20 ? power : fixedPadding(power / 16)(n);
};

/** Pads to the largest of the last count messages, and to at least 1 KiB. The current message and polls count too. */
export function movingMaximum(count: number): Padding {
	const recent: number[] = [];
	return (n) => {
		if (recent.push(n) > count) recent.shift();
		return recent.reduce((a, b) => Math.max(a, b), least);
	};
}
