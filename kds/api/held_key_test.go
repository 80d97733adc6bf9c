package api

import (
	"errors"
	"strings"
	"testing"
)

func TestHeldKeyIsChecked(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		change func(*HoldRequest)
		want   error
	}{
		"valid":                  {func(*HoldRequest) {}, nil},
		"no selection":           {func(r *HoldRequest) { r.Key.Select = "" }, ErrMalformed},
		"the newest by number":   {func(r *HoldRequest) { r.Key.Counter = 1 }, ErrMalformed},
		"numbered without one":   {func(r *HoldRequest) { r.Key.Select = SelectNumbered }, ErrMalformed},
		"the holder is a store":  {func(r *HoldRequest) { r.Holder.Kind = HolderStore }, ErrMalformed},
		"the newest of a number": {func(r *HoldRequest) { r.Holder.Kind = HolderNamed }, ErrMalformed},
		"a list":                 {func(r *HoldRequest) { r.List = true }, ErrMalformed},
		"no name of a key":       {func(r *HoldRequest) { r.Holder.Name = strings.Repeat("x", MaxName+1) }, ErrTooLarge},
	} {
		r := HoldRequest{Constraint: "POLICY:ab", Holder: Holder{HolderProgram, "db"}, Key: &HeldKey{Purpose: "aes-256", Select: SelectNewest}}
		tt.change(&r)
		if err := r.Check(); !errors.Is(err, tt.want) {
			t.Errorf("%s: got %v, want %v", name, err, tt.want)
		}
	}
}
