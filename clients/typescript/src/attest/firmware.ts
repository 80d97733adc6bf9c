// AMD's processors and their firmware, as the Go package attest/snp has them.

import { toHex, type Bytes } from '../bytes.js';
import { Fault } from './errors.js';

/** A generation of processors with a root key of its own. Siena and Bergamo count as Genoa. */
export type Product = 'Milan' | 'Genoa' | 'Turin';

/** A processor as CPUID identifies it. */
export interface CPU { family: number; model: number; stepping: number }

export function productOf({ family, model }: CPU): Product {
	const high = model >> 4;
	if (family === 0x19 && high === 0) return 'Milan';
	if (family === 0x19 && (high === 1 || high === 10)) return 'Genoa';
	if (family === 0x1a && high < 2) return 'Turin';
	throw new Fault('unsupported', `the processor is not Milan, Genoa or Turin: family ${family}, model ${model}`);
}

/** The versions of the firmware, one byte a component. raw is the order of the report, which depends on the product. */
export interface Firmware { raw: string; boot_loader: number; tee: number; snp: number; microcode: number; fmc?: number }

const places = { old: { boot_loader: 0, tee: 1, snp: 6, microcode: 7 }, new: { fmc: 0, boot_loader: 1, tee: 2, snp: 3, microcode: 7 } };

export function firmware(raw: Bytes, product: Product): Firmware {
	const parts = Object.entries(places[product === 'Turin' ? 'new' : 'old']).map(([name, at]) => [name, raw[at] ?? 0]);
	return { raw: toHex(raw), ...Object.fromEntries(parts) as Omit<Firmware, 'raw'> };
}

/** The least versions of some components. */
export type Least = Partial<Omit<Firmware, 'raw'>>;

/** The components that are older than the least ones. */
export const below = (got: Firmware, least: Least): string[] =>
	(Object.keys(least) as (keyof Least)[]).filter((name) => (got[name] ?? 0) < (least[name] ?? 0)).map((name) => `${name} ${got[name] ?? 0}, least is ${least[name]}`);

/** Product, high half of the model, and stepping: Milan, Milan-X, Genoa, Genoa-X, Siena, Turin, Turin Dense. */
const processors: [Product, number, number][] = [['Milan', 0, 1], ['Milan', 0, 2], ['Genoa', 1, 1], ['Genoa', 1, 2], ['Genoa', 10, 2], ['Turin', 0, 1], ['Turin', 1, 0]];

/** What one security bulletin of AMD's demands of a report. */
interface Bulletin {
	name: string;
	published: string;
	/** From this day on, a machine without the fix is out of date. Without it: always. */
	counts?: string;
	snp?: Partial<Record<Product, number>>;
	/** In the order of processors. */
	microcode?: number[];
	/** Bits of both mitigation vectors. */
	mitigation?: Record<Product, bigint>;
	aliasCheck?: Product[];
}

/** In the order of their publication. */
const bulletins: Bulletin[] = [
	{ name: 'AMD-SB-3015', published: '2024-12-10', counts: '2027-03-01', aliasCheck: ['Milan', 'Genoa'] },
	{ name: 'AMD-SB-3019', published: '2025-02-03', snp: { Milan: 0x18, Genoa: 0x17 } },
	{ name: 'AMD-SB-7033', published: '2025-03-05', microcode: [0xdb, 0x44, 0x54, 0x4f, 0x19, 0x47, 0x47] },
	{ name: 'AMD-SB-3020', published: '2025-10-13', counts: '2027-03-01', snp: { Milan: 0x1b, Genoa: 0x1b, Turin: 4 }, mitigation: { Milan: 2n, Genoa: 2n, Turin: 1n } },
	{ name: 'AMD-SB-3027', published: '2026-01-15', counts: '2027-03-01', microcode: [0xde, 0x47, 0x56, 0x51, 0x1b, 0x51, 0x4e] },
	{ name: 'AMD-SB-3059', published: '2026-11-10', counts: '2027-11-10', snp: { Genoa: 0x1e } },
];

/** The microcode for a processor. An unknown one needs the lowest of its product. */
function leastMicrocode(versions: number[], product: Product, cpu: CPU | undefined): number {
	const own = processors.findIndex(([p, model, stepping]) => p === product && cpu !== undefined && cpu.model >> 4 === model && cpu.stepping === stepping);
	return versions[own] ?? Math.min(...versions.filter((_, i) => processors[i]?.[0] === product));
}

/** What a report shows of the fixes. */
export interface Fixes { product: Product; cpu: CPU | undefined; versions: Firmware[]; mitigated: bigint; aliasChecked: boolean }

/** The bulletins that count at a time, in milliseconds, and whose fix is not shown; and the date of the newest one that was compared. */
export function lacks({ product, cpu, versions, mitigated, aliasChecked }: Fixes, at: number): { names: string[]; newest: string } {
	const names: string[] = [];
	let newest = '';
	for (const b of bulletins) {
		const snp = b.snp?.[product] ?? 0, microcode = b.microcode ? leastMicrocode(b.microcode, product, cpu) : 0;
		const bits = b.mitigation?.[product] ?? 0n, aliasCheck = b.aliasCheck?.includes(product) ?? false;
		if (b.counts !== undefined && Date.parse(b.counts) > at || snp === 0 && microcode === 0 && bits === 0n && !aliasCheck) continue;
		newest = `${b.published}T00:00:00Z`;
		if (versions.some((got) => below(got, { snp, microcode }).length > 0) || (mitigated & bits) !== bits || aliasCheck && !aliasChecked) names.push(b.name);
	}
	return { names: names.sort(), newest };
}
