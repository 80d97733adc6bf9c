// The ordered pairs of name and value behind Headers, URLSearchParams and FormData. No operation on one name visits the others.
const none = Object.freeze([]);
class Fields {
	#pairs;
	#removed = 0; // pairs whose name is null, until they are dropped together
	#byName = null; // name → its pairs, from the first lookup on
	constructor(pairs = []) { this.#pairs = pairs; }
	get size() { return this.#pairs.length - this.#removed; }
	// Callers may change the values in this list, and may sort it stably by name.
	get pairs() {
		if (this.#removed > 0) this.#compact();
		return this.#pairs;
	}
	#compact() {
		this.#pairs = this.#pairs.filter((pair) => pair[0] !== null);
		this.#removed = 0;
	}
	#addToIndex(pair) {
		const others = this.#byName.get(pair[0]);
		if (others === undefined) this.#byName.set(pair[0], [pair]); else others.push(pair);
	}
	named(name) {
		if (this.#byName === null) {
			if (this.#pairs.length === 0) return none;
			this.#byName = new Map();
			for (let i = 0; i < this.#pairs.length; i++) this.#addToIndex(this.#pairs[i]);
		}
		return this.#byName.get(name) ?? none;
	}
	append(pair) {
		this.#pairs.push(pair);
		if (this.#byName !== null) this.#addToIndex(pair);
	}
	set(pair) {
		const old = this.named(pair[0]);
		if (old.length === 0) this.append(pair); else old[0][1] = pair[1];
		if (old.length > 1) this.delete(pair[0], (other) => other === old[0]);
	}
	// delete removes the pairs with a name, except those for which keeps returns true.
	delete(name, keeps = undefined) {
		const kept = [], named = this.named(name);
		for (let i = 0; i < named.length; i++) {
			const pair = named[i];
			if (keeps?.(pair)) { kept.push(pair); continue; }
			pair[0] = null;
			this.#removed++;
		}
		if (kept.length > 0) this.#byName.set(name, kept); else this.#byName?.delete(name);
		if (2 * this.#removed > this.#pairs.length) this.#compact();
	}
}
return { Fields };
