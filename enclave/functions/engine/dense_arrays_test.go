package engine

import "testing"

// The patch that moves the elements of a dense array counts references itself. QuickJS frees an object with its last reference,
// so a WeakRef shows whether a move has kept one too many or dropped one too many.
func TestMovedElementsKeepTheirReferenceCounts(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `
		const moveElements = (method, args) => {
			const array = [0, 1, 2, 3].map((id) => ({ id })), refs = array.map((element) => new WeakRef(element));
			array[method](...args);
			return { array, refs };
		};
		const isRight = ({ array, refs }) => refs.every((ref, id) => (ref.deref() !== undefined) === array.some((e) => e.id === id));
		const endJob = () => new Promise((resolve) => setTimeout(resolve));
		export async function findWrongMoves() {
			const wrong = [];
			for (const method of ['copyWithin', 'splice', 'unshift']) {
				for (let n = 0; n < 125; n++) {
					const args = [1, 5, 25].map((unit) => Math.floor(n / unit) % 5), moved = moveElements(method, args);
					await endJob();
					if (!isRight(moved)) wrong.push([method, args, 'after the move']);
					moved.array.length = 0;
					await endJob();
					if (!isRight(moved)) wrong.push([method, args, 'after emptying the array']);
				}
			}
			return wrong;
		}`)
	if got := mustCall(t, p, "findWrongMoves", "[]", newHost()); got != "[]" {
		t.Errorf("after these moves, the live objects are not those in the array: %s", got)
	}
}
