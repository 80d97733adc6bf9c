// @ts-check
// The view of the teams' policies, with the plans of their open proposals.
import { buildNameAndStatus } from './builds.js';
import { describeBuild } from './cluster.js';
import {
	byId, codeBlock, definitionList, el, fetchData, formatCount, formatTime, link, list, route, shortID, table, updateSection, withKey,
	withShortIDs,
} from './page.js';

/** @typedef {import('./cluster.js').Build} Build */
/** @typedef {import('./builds.js').NamedBuild} NamedBuild */
/** @typedef {Build & NamedBuild & {tcb_status: string, last: string, releases: number, svn?: number, proposed_name?: string}} Workload */
/**
 * @typedef {object} Plan What 'claviger policy approve' shows of a proposal, and the workloads that would gain or keep access.
 * @property {string[]} [says]
 * @property {{statement: string}[]} [ends] The other proposals that end with it.
 * @property {string} [command]
 * @property {string} [problem] The command's error, in place of all other fields.
 * @property {Workload[]} [gain]
 * @property {Workload[]} [keep]
 * @property {string} [trial_problem] Why gain and keep are missing.
 */
/**
 * @typedef {object} Statement An accepted statement of a policy, or an open proposal.
 * @property {string} kind
 * @property {string} statement Its id.
 * @property {string[]} says The lines that describe it.
 * @property {string[]} signed
 * @property {string[]} [rejected]
 * @property {string} [expires]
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
 * @typedef {object} Inventory The key versions of a policy.
 * @property {{counter: number, state: string, holders: string[]}[]} versions
 * @property {number} [more_holders]
 */
/** @typedef {{name: string, version: number, size?: number, time?: string, writers?: string[], deleted?: boolean}} Secret */
/** @typedef {{list: Secret[], warning?: string}} Secrets */
/**
 * @typedef {object} PolicyDetails Each field that ends in _problem says why the field before it is missing.
 * @property {Policy} policy
 * @property {{name?: string, id: string}[]} revoked
 * @property {Record<string, Plan>} plans By the id of each open proposal that has not expired.
 * @property {(Build & NamedBuild & {counter: number, day: string})[]} uses The builds that have obtained keys.
 * @property {Inventory} [inventory]
 * @property {string} [inventory_problem]
 * @property {Secrets} [secrets]
 * @property {string} [secrets_problem]
 */
/** @typedef {{id: string, name: string, open: number, counter: number, accepted: number, unconfirmed?: boolean, closed?: boolean}} PolicySummary */
/** @typedef {{team: string, policies: PolicySummary[] | null, problem?: string}} Team */

/** The id of the policy that is shown if the address names none. It stays the same, so that the page never changes under its reader. */
let defaultPolicy = '';

// The address of a policy is its id. It may go on with /build/ID or /proposal/HASH, which select a part of it.
const selectedPolicy = () => route().item.split('/')[0] || defaultPolicy;
const selectedPart = () => route().item.split('/').slice(1).join('/');

/**
 * Highlights an element if the address selects it.
 * @param {string} part
 * @param {HTMLElement} element
 */
function addressable(part, element) {
	element.classList.toggle('selected', part === selectedPart());
	return withKey(part, element);
}

/** @param {Team} team */
function policyTable({ policies, problem }) {
	if (problem) return el('p', 'bad', problem);
	if (!policies?.length) return el('p', 'card quiet', 'The team has no policy that your key may read.');
	const rows = policies.map((policy) => [
		el('span', '', link(`policies/${policy.id}`, policy.name), policy.unconfirmed ? el('span', 'bad', policy.closed ? ' closed' : ' unconfirmed') : ''),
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
	if (!policies.some(({ id }) => id === defaultPolicy)) defaultPolicy = first?.id ?? '';

	if (!teams.length) {
		updateSection('policies', el('div', 'card',
			el('p', '', 'The cluster lists policies to the members of their team and to their approvers. Start the console with your team and your SSH key:'),
			codeBlock('claviger console --team TEAM --key ~/.ssh/id_ed25519')));
		return;
	}
	updateSection('policies', ...teams.flatMap((team) => [el('h2', '', `Team ${team.team}`), policyTable(team)]));
}

export async function showSelectedPolicy() {
	const id = selectedPolicy();
	if (!id) return;
	/** @type {PolicyDetails | {policy: null}} */
	const details = await fetchData(`/data/policies/${encodeURIComponent(id)}`);
	if (id !== selectedPolicy()) return; // the user has selected another policy meanwhile

	const section = byId('policy');
	const isNewAddress = !section.hasChildNodes();
	if (details.policy) showPolicy(details);
	else updateSection('policy', el('p', 'card bad', 'The cluster has no policy with the id in this address.'));
	if (isNewAddress && route().item) {
		section.focus();
		section.querySelector('.selected')?.scrollIntoView();
	}
}

/** Removes the displayed policy, which must not stay visible under another address. */
export function clearSelectedPolicy() {
	byId('policy').replaceChildren();
	delete byId('policy').dataset['at'];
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
const isWarning = (line) => /^(WARNING:|LOSES |WEAK |ATTENTION:|FREEZES )/.test(line);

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
 * @param {PolicyDetails} details
 */
function policyCard({ policy: { says, builds, constraint }, revoked }) {
	const items = says.filter((line) => !isWarning(line)).map((line, i) => {
		const build = builds.find(({ entries }) => entries.includes(i + 1));
		if (!build) return el('li', '', withShortIDs(line));
		const measurements = line.replace(/^allows +/, '').slice(build.name ? `${build.name}: `.length : 0);
		const title = el('div', '', 'allows ', el('strong', '', build.name ?? 'a build'), ', id ', shortID(build.id));
		return addressable(`build/${build.id}`, el('li', '', title, el('div', 'quiet', withShortIDs(measurements))));
	});
	const revokedItems = revoked.map(({ name, id }) => addressable(`build/${id}`,
		el('li', '', el('span', 'bad', 'revoked '), el('strong', '', name ?? 'a build'), ', id ', shortID(id))));
	items.splice(builds.flatMap(({ entries }) => entries).length, 0, ...revokedItems);
	return el('div', 'card', ...warningsIn(says), el('ul', '', ...items),
		el('p', 'label', 'Constraint for requesting its keys'), codeBlock(constraint));
}

/** @param {Workload} workload */
function workloadItem(workload) {
	const { label, proposed_name: proposedName, svn, tcb_status: status, releases, last } = workload;
	const newName = proposedName && proposedName !== label ? `, proposed as ${proposedName}` : '';
	const version = svn === undefined ? '' : `, security version ${svn}`;
	return el('li', '', buildNameAndStatus(workload), `${newName}: `, describeBuild(workload),
		`${version}, TCB ${status}, releases: ${releases}, last seen at ${formatTime(last)}`);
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

/**
 * @param {Plan} plan
 * @param {string} policyID
 */
function describePlan({ ends = [], command, problem, gain = [], keep = [], trial_problem: trialProblem }, policyID) {
	if (!command) return [el('p', 'warning', `'claviger policy approve' fails for this proposal, so its warnings are missing here: ${problem ?? ''}`)];
	return [
		...ends.map(({ statement }) => el('p', '', 'It ends the proposal ', link(`policies/${policyID}/proposal/${statement}`, statement.slice(0, 16)), '.')),
		workloadGroup('Gains access', 'care', gain),
		workloadGroup('Keeps access', '', keep),
		trialProblem ? el('p', 'quiet', `The workloads that gain or keep access are not shown: ${trialProblem}`) : '',
		el('p', 'label', 'To approve it'),
		codeBlock(command),
	];
}

/**
 * @param {Statement} proposal
 * @param {PolicyDetails} details
 */
function proposalCard(proposal, { policy, plans }) {
	const plan = plans[proposal.statement];
	if (!plan) {
		const title = `Expired: ${proposal.kind}, not approved by ${proposal.expires ?? ''}`;
		return el('div', 'card', el('h3', '', title), changeList(proposal.says, true));
	}
	let signatures = `Signed by ${proposal.signed.join(', ') || 'nobody'}.`;
	if (proposal.rejected?.length) signatures += ` Rejected by ${proposal.rejected.join(', ')}.`;
	return el('div', 'card waiting',
		el('h3', '', `Waiting: ${proposal.kind} of ${policy.name}, until ${proposal.expires ?? ''}`),
		changeList(plan.says ?? proposal.says, true),
		el('p', '', withShortIDs(signatures)),
		...describePlan(plan, policy.id));
}

/**
 * Lists the builds that have obtained keys of one version. Version 0 stands for secrets and certificates.
 * @param {PolicyDetails['uses']} allUses
 * @param {number} version
 */
function buildsThatUsed(allUses, version) {
	const uses = allUses.filter((use) => use.counter === version).toReversed();
	if (!uses.length) return 'none';
	return list(uses.map((use) => el('span', '', buildNameAndStatus(use), `, last on ${use.day}: `, describeBuild(use))));
}

/** @param {PolicyDetails} details */
function describeKeyVersions({ inventory, uses, inventory_problem: problem }) {
	if (!inventory) return [el('p', 'card quiet', `The holders are not shown: ${problem ?? ''}`)];
	const rows = inventory.versions.toReversed().map(({ counter, state, holders }) => [
		`Version ${counter}`,
		el('span', state === 'disabled' ? 'word care' : 'word', state),
		holders.length ? list(holders.map(withShortIDs)) : 'none',
		buildsThatUsed(uses, counter),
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
function certificatesCard({ policy, inventory, uses }) {
	const { certificates } = policy.document;
	const card = el('div', 'card', definitionList({ 'DNS names': certificates?.dns?.join(', ') ?? 'none', Lifetime: certificates?.lifetime ?? '24h' }));
	if (inventory) card.append(el('p', 'label', 'Builds that got certificates or secrets'), buildsThatUsed(uses, 0));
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

/**
 * Explains why nothing is highlighted, if the policy lacks the part that the address selects.
 * @param {PolicyDetails} details
 */
function describeMissingPart({ policy, revoked }) {
	const [kind, id] = selectedPart().split('/');
	if (kind === 'build' && ![...policy.builds, ...revoked].some((build) => build.id === id)) {
		return el('p', 'card care selected', 'No entry in the stored history of this policy has exactly the build in this address.');
	}
	if (kind !== 'proposal' || policy.open.some(({ statement }) => statement === id)) return '';
	const wasApplied = policy.history.some(({ statement }) => statement === id);
	return el('p', 'card care selected', `The proposal in this address ${wasApplied ? 'has been applied' : 'is no longer waiting'}.`);
}

/** @param {PolicyDetails} details */
function showPolicy(details) {
	const { policy } = details;
	updateSection('policy',
		el('h2', '', policy.name),
		describeMissingPart(details),
		policy.unconfirmed ? el('p', 'bad', 'Unconfirmed: a recovery may have lost changes, even revocations.') : '',
		policy.closed ? el('p', 'bad', 'Closed: it releases no keys until its approvers have reopened it with claviger repair.') : '',
		policyCard(details),
		...policy.open.map((proposal) => addressable(`proposal/${proposal.statement}`, proposalCard(proposal, details))),
		el('h2', '', 'Key versions'),
		...describeKeyVersions(details),
		el('h2', '', 'Secrets'),
		...describeSecrets(details),
		el('h2', '', 'Certificates'),
		certificatesCard(details),
		el('h2', '', 'History'),
		historyTable(policy.history));
}
