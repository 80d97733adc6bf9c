package registers

import (
	"errors"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// AcceptHelp is the help text of --accept, in 'cluster registers' and 'policy registers'.
const AcceptHelp = "with --name: accept the restored state with this `digest` as the latest"

// StateFlag is the value of --accept: the digest of a store's state. The store's error message and 'claviger store stats'
// both show this digest.
type StateFlag struct{ ID api.ID }

// Given reports whether the flag was set.
func (f *StateFlag) Given() bool { return !f.ID.IsZero() }

// Type implements pflag.Value.
func (*StateFlag) Type() string { return "digest" }

// String implements pflag.Value.
func (f *StateFlag) String() string {
	if f.Given() {
		return f.ID.String()
	}
	return ""
}

// Set implements pflag.Value.
func (f *StateFlag) Set(text string) (err error) {
	f.ID, err = api.ParseID(strings.ToLower(strings.TrimSpace(text)))
	if err != nil || !f.Given() {
		return errors.New("specify all 64 hex digits of the digest from the store's error message")
	}
	return nil
}

// Check returns a usage error if the flag was set without --name, or together with --confirm.
func (f *StateFlag) Check(name string, confirm bool) error {
	if f.Given() && (name == "" || confirm) {
		return cli.Usagef("--accept applies to one register: it requires --name and cannot be combined with --confirm")
	}
	return nil
}

// CheckName returns a usage error if the value of --name is neither empty nor a valid register name.
func CheckName(name string) error {
	if name != "" && !api.ValidName(name) {
		return cli.Usagef("--name %.40q: the name of a register is 1 to %d visible ASCII characters", name, api.MaxName)
	}
	return nil
}
