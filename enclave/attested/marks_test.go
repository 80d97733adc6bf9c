package attested

import (
	"errors"
	"testing"
)

// A client that could add a mark would make the other clients of its batch refuse the document.
func TestMarksAreNoChallenges(t *testing.T) {
	for _, m := range []mark{signerMark, rotationMark} {
		if _, err := new(Source).Challenged(t.Context(), m[:]); !errors.Is(err, ErrDocument) {
			t.Errorf("got %v, want ErrDocument", err)
		}
	}
}
