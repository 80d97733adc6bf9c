package persisttest_test

import (
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

func TestTableConforms(t *testing.T) {
	table := &persisttest.Table{}
	persisttest.ConformTable(t, func(testing.TB) persist.Table { return table })
}

// Attack makes the expected number of attempts, and none succeeds against a store with a register.
func TestAttack(t *testing.T) {
	key, err := secret.New(make([]byte, 32))
	if err != nil {
		t.Fatal(err)
	}
	files, table := persisttest.NewFiles(), new(persisttest.Table)
	for name, c := range map[string]struct {
		host persisttest.Host
		o    persist.Options
		want int
	}{
		"files": {&persisttest.FilesHost{Files: files, Name: "store"}, persist.Options{Files: files}, 271},
		"table": {&persisttest.TableHost{Table: table, Name: "store"}, persist.Options{Table: table}, 108},
	} {
		c.o.Name, c.o.Key, c.o.Register = "store", key, new(persisttest.Register)
		got, err := persisttest.Attack(t.Context(), c.host, c.o, 2, 3)
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if got.Refused+got.Harmless != c.want {
			t.Errorf("%s: %+v, want %d attacks", name, got, c.want)
		}
	}
}
