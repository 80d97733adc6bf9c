// Each pass through a block or a loop has its own variables, however the previous pass has ended.
const loops = {
	for: 'for (let i = 0; i < 3; i++) { BODY }',
	'for without a step': 'for (let i = -1; i < 2;) { i++; BODY }',
	'for without a test': 'for (let i = 0; ; i++) { if (i > 2) break; BODY }',
	'for with closures in its head': 'for (let i = 0; keep(() => i), i < 3; keep(() => i), i++) { BODY }',
	'for-of': 'for (const i of [0, 1, 2]) { BODY }',
	'for-in': 'for (const i in [0, 1, 2]) { BODY }',
	while: 'while (n < 3) { let i = n++; BODY }',
	do: 'do { let i = n++; BODY } while (n < 3);',
};
const bodies = {
	end: 'keep(() => i);',
	continue: 'keep(() => i); continue;',
	'conditional continue': 'keep(() => i); if (i % 2) continue;',
	'continue of the loop outside': 'for (let j = 0; j < 3; j++) { keep(() => [i, j]); if (j > i) continue loop; }',
	'continue in switch': 'switch (1) { case 1: let j = i; keep(() => [i, j]); continue; }',
	'continue through finally': 'try { let j = i; keep(() => [i, j]); continue; } finally { keep(() => i); }',
	'continue in finally': 'try { keep(() => i); } finally { continue; }',
	break: 'for (let j = i; ; j++) { keep(() => [i, j]); break; }',
	'break of a block': 'a: { let j = i; keep(() => j); break a; }',
	'throw from a block': 'try { let j = i; keep(() => j); throw 0; } catch {}',
	'throw from a loop': 'try { for (let j = i; ; j++) { keep(() => j); throw 0; } } catch {}',
	'throw from for-of': 'try { for (const j of [i]) { keep(() => j); throw 0; } } catch {}',
	'throw from catch': 'try { try { throw i; } catch (j) { keep(() => j); throw 0; } } catch {}',
	'throw from catch with a pattern': 'try { try { throw [i]; } catch ([j]) { keep(() => j); throw 0; } } catch {}',
	'throw past a function': 'try { let j = i; function f() { return j; } keep(f); throw 0; } catch {}',
	'throw past a class': 'try { class C { static j = i; static f() { return C.j; } } keep(C.f); throw 0; } catch {}',
	'throw past eval': 'try { let j = i; keep(eval("() => j")); throw 0; } catch {}',
	'return undone by finally': 'try { let j = i; keep(() => j); return; } finally { continue; }',
};
for (const [loop, text] of Object.entries(loops)) {
	for (const [name, body] of Object.entries(bodies)) {
		one(`${loop}, ${name}`, () => {
			const kept = [];
			new Function('keep', `let n = 0; loop: ${text.replace('BODY', body)}`)((f) => kept.push(f));
			return kept.map((f) => f());
		});
	}
}
