// @ts-check
// How the page names a build.
import { el, link } from './page.js';

/**
 * @typedef {object} NamedBuild What a policy's history says of a build.
 * @property {string} label Its name or id.
 * @property {string} standing A sentence.
 * @property {boolean} [revoked]
 * @property {string} [link] The address of the entry that allows or has allowed it.
 */

/** @param {NamedBuild} build */
export const buildName = ({ label, link: target }) => el('strong', '', target ? link(target, label) : label);

/** @param {NamedBuild} build */
export const buildNameAndStatus = (build) => el('span', '', buildName(build), build.revoked ? el('span', 'bad', ' (revoked)') : '');
