// @ts-check
// The policies of the teams, and what their open changes would do.
import { code } from './cluster.js';
import { ask, el, fill, link, list, part, prose, route, table, when } from './page.js';

/** @typedef {import('./cluster.js').Build} Build */
/** @typedef {{clause: string, alternative?: string, want: string, got: string}} Failure */
/** @typedef {Build & {tcb_status: string, last: string, releases: number, svn?: number, failures?: Failure[]}} Evidence */
/** @typedef {{lose: Evidence[], gain: Evidence[], keep: Evidence[], more: number, missing?: string[]}} Trial */
/** @typedef {{kind: string, statement: string, says: string[], signed: string[], rejected?: string[], expires?: string, accepts_backup?: boolean, time?: string, number?: number}} LifeEvent */
/** @typedef {{id: string, name: string, constraint: string, counter: number, retired: number, says: string[], history: LifeEvent[], open: LifeEvent[]}} Policy */
/** @typedef {{counter: number, state: string, holders: string[]}} Version */
/** @typedef {{id: string, name: string, open: number, counter: number, accepted: number}} PolicyLine */

/**
 * The names of the teams' policies, by constraint.
 * @type {Map<string, string>}
 */
export const policyNames = new Map();

let first = '', shown = '';

/** The policy in the address, or else the first one that waits for approvals. */
const chosen = () => route().item || first;

export async function showPolicies() {
	/** @type {{teams: {team: string, policies: PolicyLine[] | null, problem?: string}[]}} */
	const { teams } = await ask('/data/policies');
	const all = teams.flatMap((t) => t.policies ?? []);
	for (const p of all) policyNames.set(`POLICY:${p.id}`, p.name);
	first = (all.find((p) => p.open) ?? all[0])?.name ?? '';
	fill('policies', teams.length ? '' : el('div', 'card', el('p', '', 'Policies are shown to the members of their team and to their approvers. Start the console with your team and your SSH key:'),
		el('pre', '', el('code', '', 'claviger console --team TEAM --key ~/.ssh/id_ed25519'))),
	...teams.flatMap((t) => [
		el('h2', '', `Team ${t.team}`),
		t.problem ? el('p', 'bad', t.problem) : !t.policies?.length ? el('p', 'card quiet', 'The team has no policy that your key may read.')
			: table('', ['policy', 'open changes', 'statements', 'key counter'], t.policies.map((p) => [
				link(`policies/${p.name}`, p.name), p.open ? el('span', 'care', String(p.open)) : 'none', String(p.accepted), String(p.counter)])),
	]));
}

export async function showChosenPolicy() {
	const name = chosen();
	if (name !== shown) { // another policy must not stay under this address
		part('policy').replaceChildren();
		delete part('policy').dataset['at'];
	}
	shown = name;
	if (name) await showPolicy(name);
}

/**
 * @param {string} title
 * @param {string} look
 * @param {Evidence[]} evidence
 */
function affected(title, look, evidence) {
	if (!evidence.length) return '';
	return el('div', '', el('strong', look, title), el('ul', '', ...evidence.map((w) => el('li', '', code(w),
		`${w.svn === undefined ? '' : `, security version ${w.svn}`}, TCB ${w.tcb_status}, releases: ${w.releases}, the last at ${when(w.last)}`,
		list((w.failures ?? []).map((f) => `${f.alternative ?? ''} ${f.clause}: want ${f.want}, got ${f.got}`))))));
}

/** @param {string} name */
async function showPolicy(name) {
	/** @type {{policy: Policy, effects: Record<string, Trial>, effects_problem?: string, versions?: Version[], versions_problem?: string}} */
	const { policy: p, effects, effects_problem: problem, versions, versions_problem: unlisted } = await ask(`/data/policies/${name.split('/').map(encodeURIComponent).join('/')}`);
	if (name !== chosen()) return; // a later answer counts
	const waiting = p.open.map((o) => {
		const effect = effects[o.statement];
		return el('div', 'card waiting', el('h3', '', `Waiting: ${o.kind}, until ${o.expires ?? ''}`), list(o.says), // approvers must see whole hashes
			el('p', '', prose(`Signed by ${o.signed.join(', ') || 'nobody'}.${o.rejected?.length ? ` Rejected by ${o.rejected.join(', ')}.` : ''}`)),
			...(effect ? [affected('LOSES access', 'bad', effect.lose), affected('Gains access', 'good', effect.gain), affected('Keeps access', '', effect.keep),
				effect.missing ? el('p', 'bad', `No answer from ${effect.missing.join(', ')}: whoever got keys there may lose access, too.`)
					: effect.lose.length + effect.gain.length + effect.keep.length ? '' : 'Nobody has got keys of this policy since the nodes started.'] : []),
			el('p', 'label', 'To approve it'), el('pre', '', el('code', '', o.accepts_backup ? `claviger policy registers ${p.name} --accept-all BACKUP --key YOUR_KEY`
				: `claviger policy approve ${p.name} --proposal ${o.statement} --key YOUR_KEY`)));
	});
	fill('policy',
		el('h2', '', p.name), el('div', 'card', list(p.says.map(prose)), el('p', 'label', 'Apps ask for its keys with'), el('pre', '', el('code', '', p.constraint))),
		...(problem ? [el('p', 'bad', problem)] : []), ...waiting,
		el('h2', '', 'Versions of its keys'), versions ? table('', ['counter', 'state', 'holders'], versions.toReversed().map((v) => [
			String(v.counter), el('span', v.state === 'disabled' ? 'care' : '', v.state), v.holders.length ? list(v.holders.map(prose)) : 'none']))
			: el('p', 'card quiet', `The holders are not shown: ${unlisted ?? ''}`),
		el('h2', '', 'History'), table('', ['statement', 'when', 'what', 'signed by'], p.history.toReversed().map((e) => [`${e.number ?? ''} ${e.kind}`, when(e.time), list(e.says.map(prose)), prose(e.signed.join(', '))])));
}
