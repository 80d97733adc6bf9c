package state

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/govern"
)

// checkDocumentLevel has no case for min_evaluation, so that field stands in for one of a future level.
func TestDocumentNeedsTheLevelOfItsConstraints(t *testing.T) {
	doc := &govern.Document{Allow: []govern.Alternative{{
		SGX: &govern.SGX{Enclave: strings.Repeat("5e", 32)},
		TCB: &govern.TCB{MinEvaluation: 17},
	}}}
	if err := checkDocumentLevel(doc, LevelPolicies-1); !errors.Is(err, ErrLevel) {
		t.Errorf("below the constraint's level: got %v, want ErrLevel", err)
	}
	if err := checkDocumentLevel(doc, LevelPolicies); err != nil {
		t.Errorf("at the constraint's level: %v", err)
	}
}

func TestNamesNeedTheirLevel(t *testing.T) {
	doc := &govern.Document{Allow: []govern.Alternative{{Name: "orders-1", SGX: &govern.SGX{Enclave: strings.Repeat("5e", 32)}}}}
	if err := checkDocumentLevel(doc, govern.LevelNames-1); !errors.Is(err, ErrLevel) {
		t.Errorf("below the level: got %v, want ErrLevel", err)
	}
	if err := checkDocumentLevel(doc, govern.LevelNames); err != nil {
		t.Errorf("at the level: %v", err)
	}
}
