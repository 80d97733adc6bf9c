// @ts-check
// The view of the teams' policies, with the effects that their open proposals would have.
import { describeBuild } from './cluster.js';
import {
	byId, codeBlock, definitionList, el, fetchData, formatCount, formatTime, link, list, route, shortID, table, updateSection, withShortIDs,
} from './page.js';

/** @typedef {import('./cluster.js').Build} Build */
/** @typedef {{clause: string, alternative?: string, want: string, got: string}} Failure */
/** @typedef {Build & {tcb_status: string, last: string, releases: number, svn?: number, failures?: Failure[]}} Workload */
/**
 * @typedef {object} Effect The workloads that would lose, gain or keep access if a proposal were accepted.
 * @property {Workload[]} lose
 * @property {Workload[]} gain
 * @property {Workload[]} keep
 * @property {number} more
 * @property {string[]} [missing] The nodes that did not answer.
 * @property {string[]} [incomplete] The other reasons why more workloads may lose access.
 * @property {boolean} [narrows_keys]
 */
/**
 * @typedef {object} Statement An accepted statement of a policy, or an open proposal.
 * @property {string} kind
 * @property {string} statement Its id.
 * @property {string[]} says The lines that describe it.
 * @property {string[]} signed
 * @property {string[]} [rejected]
 * @property {string} [expires]
 * @property {boolean} [expired]
 * @property {boolean} [accepts_backup]
 * @property {string} [time]
 * @property {number} [number]
 */
/**
 * @typedef {object} Policy
 * @property {string} id
 * @property {string} name
 * @property {string} constraint
 * @property {number} counter
 * @property {number} retired
 * @property {string[]} says The lines that describe it.
 * @property {{name?: string, id: string, entries: number[]}[]} builds
 * @property {{certificates?: {dns?: string[], lifetime?: string}}} document
 * @property {Statement[]} history
 * @property {Statement[]} open
 * @property {boolean} [unconfirmed]
 * @property {boolean} [closed]
 */
/**
 * @typedef {object} Inventory The key versions of a policy, and the builds that have obtained them.
 * @property {{counter: number, state: string, holders: string[]}[]} versions
 * @property {number} [more_holders]
 * @property {(Build & {counter: number, day: string})[]} uses
 */
/** @typedef {{name: string, version: number, size?: number, time?: string, writers?: string[], deleted?: boolean}} Secret */
/** @typedef {{list: Secret[], warning?: string}} Secrets */
/**
 * @typedef {object} PolicyDetails Each field that ends in _problem says why the field before it is missing.
 * @property {Policy} policy
 * @property {Record<string, Effect>} effects The effect of each open proposal, by its id.
 * @property {string} [effects_problem]
 * @property {Inventory} [inventory]
 * @property {string} [inventory_problem]
 * @property {Secrets} [secrets]
 * @property {string} [secrets_problem]
 * @property {string} same_cluster The flags that make a command use the same cluster as the console.
 */
/** @typedef {{id: string, name: string, open: number, counter: number, accepted: number, unconfirmed?: boolean}} PolicySummary */
/** @typedef {{team: string, policies: PolicySummary[] | null, problem?: string}} Team */

/** The name of the first policy that waits for approvals, or else of the first policy. */
let defaultPolicy = '';
let displayedPolicy = '';

// The address of a policy is TEAM/NAME, and that of an entry is TEAM/NAME/NUMBER.
const selectedPolicy = () => route().item.split('/').slice(0, 2).join('/') || defaultPolicy;
const selectedEntry = () => Number(route().item.split('/')[2]);

/** @param {Team} team */
function policyTable({ policies, problem }) {
	if (problem) return el('p', 'bad', problem);
	if (!policies?.length) return el('p', 'card quiet', 'The team has no policy that your key may read.');
	const rows = policies.map((policy) => [
		link(`policies/${policy.name}`, policy.unconfirmed ? `${policy.name} (UNCONFIRMED)` : policy.name),
		policy.open ? el('span', 'care', String(policy.open)) : 'none',
		String(policy.accepted),
		String(policy.counter),
	]);
	return table('', ['policy', 'open changes', 'statements', 'key version'], rows);
}

export async function showPolicies() {
	/** @type {{teams: Team[]}} */
	const { teams } = await fetchData('/data/policies');
	const policies = teams.flatMap((team) => team.policies ?? []);
	const first = policies.find((policy) => policy.open) ?? policies[0];
	defaultPolicy = first?.name ?? '';

	if (!teams.length) {
		updateSection('policies', el('div', 'card',
			el('p', '', 'The cluster lists policies to the members of their team and to their approvers. Start the console with your team and your SSH key:'),
			codeBlock('claviger console --team TEAM --key ~/.ssh/id_ed25519')));
		return;
	}
	updateSection('policies', ...teams.flatMap((team) => [el('h2', '', `Team ${team.team}`), policyTable(team)]));
}

export async function showSelectedPolicy() {
	const name = selectedPolicy();
	if (name !== displayedPolicy) {
		// The previous policy must not stay visible under the address of this one.
		byId('policy').replaceChildren();
		delete byId('policy').dataset['at'];
	}
	displayedPolicy = name;
	if (name) await showPolicy(name);
}

/** Matches the name of a measurement and its value. */
const measurementPattern = /\b([A-Z][A-Z0-9_]+|enclave) ([0-9a-f]{64,})\b/g;

/**
 * Returns the measurements in a line, each as "NAME VALUE".
 * @param {string} line
 */
const measurementsOf = (line) => [...line.match(measurementPattern) ?? []];

/**
 * For a line that allows a build, returns the measurements of the revoked build that it replaces, and vice versa. That build has the same
 * registers, and the most values in common. The result is empty if there is no such build.
 *
 * The comparison must be with a single build. Otherwise a new combination of the values of several builds would look unchanged.
 * @param {string} line
 * @param {string[]} lines
 */
function counterpartOf(line, lines) {
	let oppositeVerb;
	if (line.startsWith('allows ')) oppositeVerb = 'revokes ';
	else if (line.startsWith('revokes ')) oppositeVerb = 'allows ';
	else return [];

	const own = measurementsOf(line);
	const registersOf = (/** @type {string[]} */ build) => build.map((measurement) => measurement.split(' ')[0]).join();
	const valuesInCommon = (/** @type {string[]} */ build) => build.filter((measurement) => own.includes(measurement)).length;
	const candidates = lines
		.filter((other) => other.startsWith(oppositeVerb))
		.map(measurementsOf)
		.filter((build) => registersOf(build) === registersOf(own));
	candidates.sort((a, b) => valuesInCommon(b) - valuesInCommon(a));
	return candidates[0] ?? [];
}

/**
 * Displays a line with each measurement in its own row, and marks those that differ from the counterpart's.
 * @param {string} line
 * @param {string[]} counterpart
 * @param {boolean} fullHashes
 */
function compareMeasurements(line, counterpart, fullHashes) {
	const result = el('span', '');
	const pieces = line.split(measurementPattern); // text, name, value, text, and so on
	for (let i = 0; i < pieces.length; i += 3) {
		const [text = '', name, value = ''] = pieces.slice(i, i + 3);
		result.append(text);
		if (name === undefined) break;
		if (counterpart.includes(`${name} ${value}`)) result.append(el('div', 'quiet', `${name} `, shortID(value), ' unchanged'));
		else result.append(el('div', '', el('mark', '', `${name} differs`), ' ', fullHashes ? el('code', '', value) : shortID(value)));
	}
	return result;
}

/** @param {string} line */
const isWarning = (line) => /^(WARNING:|WEAK |ATTENTION:|FREEZES )/.test(line);

/**
 * Displays the warnings among the lines that describe a policy or a change.
 * @param {string[]} lines
 */
const warningsIn = (lines) => lines.filter(isWarning).map((line) => el('p', 'warning', withShortIDs(line)));

/**
 * Lists the lines that describe a change, with the warnings first. If the change replaces a build, it marks the measurements that differ.
 * @param {string[]} lines
 * @param {boolean} fullHashes Set for an open proposal, because approvers must see whole hashes.
 */
export function changeList(lines, fullHashes) {
	/** @type {Node[][]} */
	const items = [];
	for (const line of lines.filter((text) => !isWarning(text))) {
		const counterpart = counterpartOf(line, lines);
		const plain = fullHashes ? el('span', '', line) : withShortIDs(line);
		const content = counterpart.length ? compareMeasurements(line, counterpart, fullHashes) : plain;
		const continued = line.startsWith(' ') ? items.at(-1) : undefined;
		if (continued) continued.push(el('div', '', el('mark', '', content)));
		else items.push([content]);
	}
	return el('div', '', ...warningsIn(lines), list(items.map((parts) => el('span', '', ...parts))));
}

/**
 * Describes the document in force. Its first lines are those of its entries, in their order.
 * @param {Policy} policy
 */
function policyCard({ says, builds, constraint }) {
	const items = says.filter((line) => !isWarning(line)).map((line, i) => {
		const build = builds.find(({ entries }) => entries.includes(i + 1));
		if (!build) return el('li', '', withShortIDs(line));
		const measurements = line.replace(/^allows +/, '').slice(build.name ? `${build.name}: `.length : 0);
		const title = el('div', '', 'allows ', el('strong', '', build.name ?? 'a build'), ', id ', shortID(build.id));
		return el('li', i + 1 === selectedEntry() ? 'selected' : '', title, el('div', 'quiet', withShortIDs(measurements)));
	});
	return el('div', 'card', ...warningsIn(says), el('ul', '', ...items), el('p', 'label', 'Constraint for requesting its keys'), codeBlock(constraint));
}

/** @param {Workload} workload */
function workloadItem(workload) {
	const { svn, tcb_status: status, releases, last, failures } = workload;
	if (!status) return el('li', '', describeBuild(workload), `, last seen on ${last.slice(0, 10)}`);
	const version = svn === undefined ? '' : `, security version ${svn}`;
	const reasons = (failures ?? []).map(({ alternative, clause, want, got }) => withShortIDs(`${alternative ?? ''} ${clause}: want ${want}, got ${got}`));
	return el('li', '', describeBuild(workload), `${version}, TCB ${status}, releases: ${releases}, last seen at ${formatTime(last)}`, list(reasons));
}

/**
 * @param {string} title
 * @param {string} className
 * @param {Workload[]} workloads
 */
function workloadGroup(title, className, workloads) {
	if (!workloads.length) return '';
	return el('div', '', el('strong', className, title), el('ul', '', ...workloads.map(workloadItem)));
}

/** @param {Effect} effect */
function describeEffect({ lose, gain, keep, missing, incomplete, narrows_keys: narrowsKeys }) {
	const parts = [workloadGroup('LOSES access', 'bad', lose), workloadGroup('Gains access', 'good', gain), workloadGroup('Keeps access', '', keep)];
	for (const reason of incomplete ?? []) parts.push(el('div', 'bad', `More workloads may lose access: ${reason}.`));
	if (narrowsKeys) parts.push(el('div', 'care', 'The new rules for keys or certificates are not evaluated here.'));
	if (missing) return [...parts, el('p', 'bad', `No answer from ${missing.join(', ')}: workloads that obtained keys there may also lose access.`)];
	if (!parts.some(Boolean)) return ['No workload has used this policy since the nodes started.'];
	return parts;
}

/**
 * @param {Statement} proposal
 * @param {PolicyDetails} details
 */
function proposalCard(proposal, { policy, effects, same_cluster: clusterFlags }) {
	if (proposal.expired) {
		const title = `Expired: ${proposal.kind}, not approved by ${proposal.expires ?? ''}`;
		return el('div', 'card', el('h3', '', title), changeList(proposal.says, true));
	}
	const effect = effects[proposal.statement];
	let signatures = `Signed by ${proposal.signed.join(', ') || 'nobody'}.`;
	if (proposal.rejected?.length) signatures += ` Rejected by ${proposal.rejected.join(', ')}.`;
	const command = proposal.accepts_backup
		? `claviger policy registers ${policy.name} --accept-all BACKUP --key YOUR_KEY`
		: `claviger policy approve ${policy.name} --proposal ${proposal.statement} --key YOUR_KEY`;
	return el('div', 'card waiting',
		el('h3', '', `Waiting: ${proposal.kind}, until ${proposal.expires ?? ''}`),
		changeList(proposal.says, true),
		el('p', '', withShortIDs(signatures)),
		...(effect ? describeEffect(effect) : []),
		el('p', 'label', 'To approve it'),
		codeBlock(command + clusterFlags));
}

/**
 * Lists the builds that have obtained keys of one version. Version 0 stands for secrets and certificates.
 * @param {Inventory} inventory
 * @param {number} version
 */
function buildsThatUsed(inventory, version) {
	const uses = inventory.uses.filter((use) => use.counter === version).toReversed();
	if (!uses.length) return 'none';
	return list(uses.map((use) => el('span', '', `last on ${use.day}: `, describeBuild(use))));
}

/** @param {PolicyDetails} details */
function describeKeyVersions({ inventory, inventory_problem: problem }) {
	if (!inventory) return [el('p', 'card quiet', `The holders are not shown: ${problem ?? ''}`)];
	const rows = inventory.versions.toReversed().map(({ counter, state, holders }) => [
		`Version ${counter}`,
		el('span', state === 'disabled' ? 'word care' : 'word', state),
		holders.length ? list(holders.map(withShortIDs)) : 'none',
		buildsThatUsed(inventory, counter),
	]);
	return [
		table('', ['version', 'state', 'holders', 'builds that got keys'], rows),
		inventory.more_holders ? el('p', 'care', `${inventory.more_holders} more holders are not shown.`) : '',
	];
}

/** @param {PolicyDetails} details */
function describeSecrets({ secrets, secrets_problem: problem }) {
	if (!secrets) return [el('p', 'card quiet', `The secrets are not shown: ${problem ?? ''}`)];
	const rows = secrets.list.map((secret) => [
		secret.name,
		String(secret.version),
		secret.deleted ? el('span', 'care', 'deleted') : formatCount(secret.size ?? 0, 'byte', 'bytes'),
		formatTime(secret.time),
		list((secret.writers ?? []).map(withShortIDs)),
	]);
	return [
		secrets.warning ? el('p', 'bad', secrets.warning) : '',
		rows.length ? table('', ['name', 'version', 'size', 'written', 'signed by'], rows) : el('p', 'card quiet', 'The policy has no secrets.'),
	];
}

/** @param {PolicyDetails} details */
function certificatesCard({ policy, inventory }) {
	const { certificates } = policy.document;
	const card = el('div', 'card', definitionList({ 'DNS names': certificates?.dns?.join(', ') ?? 'none', Lifetime: certificates?.lifetime ?? '24h' }));
	if (inventory) card.append(el('p', 'label', 'Builds that got certificates or secrets'), buildsThatUsed(inventory, 0));
	card.append(el('p', 'quiet', 'The cluster keeps no list of certificates. The view ', link('activity', 'Activity'), ' has the newest ones.'));
	return card;
}

/** @param {Statement[]} history */
function historyTable(history) {
	const rows = history.toReversed().map(({ number, kind, time, says, signed }) => [
		`${number ?? ''} ${kind}`,
		formatTime(time),
		changeList(says, false),
		withShortIDs(signed.join(', ')),
	]);
	return table('', ['statement', 'when', 'what', 'signed by'], rows);
}

/** @param {string} name */
async function showPolicy(name) {
	const path = name.split('/').map(encodeURIComponent).join('/');
	/** @type {PolicyDetails} */
	const details = await fetchData(`/data/policies/${path}`);
	if (name !== selectedPolicy()) return; // the user has selected another policy meanwhile

	const { policy, effects_problem: effectsProblem } = details;
	updateSection('policy',
		el('h2', '', policy.name),
		policy.unconfirmed ? el('p', 'bad', 'Unconfirmed: a recovery may have lost changes, even revocations.') : '',
		policy.closed ? el('p', 'bad', 'Closed: it releases no keys until its approvers have reopened it with claviger repair.') : '',
		policyCard(policy),
		effectsProblem ? el('p', 'bad', effectsProblem) : '',
		...policy.open.map((proposal) => proposalCard(proposal, details)),
		el('h2', '', 'Key versions'),
		...describeKeyVersions(details),
		el('h2', '', 'Secrets'),
		...describeSecrets(details),
		el('h2', '', 'Certificates'),
		certificatesCard(details),
		el('h2', '', 'History'),
		historyTable(policy.history));
}
