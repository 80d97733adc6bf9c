package client

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

func TestRequestMustNameItsVersion(t *testing.T) {
	t.Parallel()
	governed, inline := policy.Governed(api.ID{1}).String(), appImage.Constraint()
	for name, c := range map[string]struct {
		request api.KeyRequest
		advice  string // empty if the request is accepted
	}{
		"no version":          {api.KeyRequest{Constraint: inline}, "Generation: 1, Counter: 1"},
		"only a counter":      {api.KeyRequest{Constraint: governed, Version: api.Version{Counter: 3}}, "Generation: 1, Counter: 3"},
		"only a generation":   {api.KeyRequest{Constraint: governed, Version: api.Version{Generation: 2}}, "Generation: 2, Counter: 1"},
		"perhaps rotated":     {api.KeyRequest{Constraint: governed}, "after a rotation to the current counter"},
		"only a root":         {api.KeyRequest{Constraint: governed, Root: api.ID{2}}, "Counter: 1"},
		"both numbers":        {api.KeyRequest{Constraint: governed, Version: api.Version{Generation: 1, Counter: 2}}, ""},
		"root and counter":    {api.KeyRequest{Constraint: governed, Version: api.Version{Counter: 2}, Root: api.ID{2}}, ""},
		"id and counter":      {api.KeyRequest{Constraint: governed, Version: api.Version{Counter: 2, GenerationID: api.ID{2}}}, ""},
		"no policy to rotate": {api.KeyRequest{Constraint: inline, Version: api.Version{Generation: 1}}, ""},
		"the newest, by name": {api.KeyRequest{Constraint: governed, Newest: true}, ""},
	} {
		c.request.Name, c.request.Purpose = "db", "x25519"
		_, err := checkKeyRequest(c.request)
		if c.advice == "" && err != nil {
			t.Errorf("%s: got %v, want success", name, err)
		}
		if c.advice != "" && (!errors.Is(err, ErrOpenVersion) || !strings.Contains(err.Error(), c.advice)) {
			t.Errorf("%s: got %v, want ErrOpenVersion with %q", name, err, c.advice)
		}
	}
}
