// The padding schemes for messages to an app. They are the same as in the Go package enclave/mail.

/** Returns the padded size for a message that needs this many bytes. A result below that number means no padding. */
export type Padding = (needed: number) => number;

const minSize = 1024;

/** Pads to the next multiple of size. If size exceeds your largest message, all messages look alike. */
export const fixedPadding = (size: number): Padding => (needed) => Math.ceil(needed / size) * size;

/** Pads to the next power of two, and to at least 1 KiB. Above 4 MiB, the range between two powers of two has eight equal steps. */
export const powersOfTwo: Padding = (needed) => {
	const power = 2 ** Math.ceil(Math.log2(Math.max(needed, minSize)));
	if (power <= 4 << 20) return power;
	return fixedPadding(power / 16)(needed);
};

/**
 * Pads to the largest of the last count messages, and to at least 1 KiB. The current message and polls count too.
 *
 * An observer learns the exact size of the largest recent message, if it exceeds 1 KiB. So messages that keep growing or shrinking
 * are not hidden, nor is one that follows many polls. Use fixedPadding if messages must be indistinguishable.
 */
export function movingMaximum(count: number): Padding {
	const recentSizes: number[] = [];
	return (needed) => {
		recentSizes.push(needed);
		if (recentSizes.length > count) recentSizes.shift();
		return recentSizes.reduce((a, b) => Math.max(a, b), minSize);
	};
}
