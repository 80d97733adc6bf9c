package api

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

// A statement replaces long recipients with their hash, so that older releases can still parse it. Full accepts only the list
// that was hashed.
func TestAbridgedRecipients(t *testing.T) {
	t.Parallel()
	who, _ := newUnanimousOperators(1, 2)
	short := &OperatorsChange{Operators: who, Recipients: []string{"age1a", "age1b"}}
	for _, c := range []*OperatorsChange{short, {Operators: who}} {
		if signed, beside := c.Abridged(); signed != c || beside != nil {
			t.Errorf("%q becomes %q beside %q, want no change", c.Recipients, signed.Recipients, beside)
		}
	}
	long := &OperatorsChange{Operators: who, Recipients: []string{"age1a", "age1pq1" + strings.Repeat("q", 1950)}}
	signed, beside := long.Abridged()
	if err := signed.Check(); err != nil || !slices.Equal(beside, long.Recipients) || len(signed.Recipients) != 2 || len(strings.Join(signed.Recipients, "")) != 72 {
		t.Errorf("abridge long recipients: got %q, %v; want two entries of 72 bytes in all, and the full list separately", signed.Recipients, err)
	}
	for name, tt := range map[string]struct {
		c      *OperatorsChange
		beside []string
		want   []string
	}{
		"as signed":              {signed, beside, beside},
		"short ones":             {short, nil, short.Recipients},
		"none":                   {&OperatorsChange{Operators: who}, nil, nil},
		"missing":                {signed, nil, nil},
		"in another order":       {signed, []string{beside[1], beside[0]}, nil},
		"another one":            {signed, []string{beside[0], beside[1] + "q"}, nil},
		"beside those that stay": {short, short.Recipients, nil},
		"for nobody":             {&OperatorsChange{Operators: who}, beside, nil},
	} {
		full, err := tt.c.Full(tt.beside)
		refused := tt.want == nil && name != "none"
		if refused != errors.Is(err, ErrAdmin) {
			t.Fatalf("%s: got %v, want ErrAdmin: %t", name, err, refused)
		}
		if !refused && !slices.Equal(full.Recipients, tt.want) {
			t.Errorf("%s: recipients = %q, want %q", name, full.Recipients, tt.want)
		}
	}
	twice := &OperatorsChange{Operators: who, Recipients: []string{beside[1], beside[1]}}
	signed, beside = twice.Abridged()
	if _, err := signed.Full(beside); !errors.Is(err, ErrAdmin) {
		t.Errorf("the same recipient twice: got %v, want ErrAdmin", err)
	}
	if err := (&AdminRequest{Statement: []byte{1}, Recipients: []string{strings.Repeat("q", MaxAdmin+1)}}).Check(); !errors.Is(err, ErrTooLarge) {
		t.Errorf("long beyond the limit: got %v, want ErrTooLarge", err)
	}
}
