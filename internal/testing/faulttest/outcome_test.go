package faulttest

import "testing"

func TestCompare(t *testing.T) {
	const page = "| attack | the library | here | test |\n| a clone | forks | refused | `raft.TestStockClone`, `raft.TestOursClone` |\n"
	for _, c := range []struct {
		test, what string
		ok         bool
	}{
		{"TestOursClone", "refused", true},
		{"TestStockClone", "forks", true},
		{"TestOursClone", "refuse", false},
		{"TestClone", "refused", false},
	} {
		if err := compare(page, c.test, c.what); (err == nil) != c.ok {
			t.Errorf("compare(%s, %q) = %v, want success: %t", c.test, c.what, err, c.ok)
		}
	}
}
