package agent

import (
	"errors"
	"fmt"
	"os/user"
	"strconv"
	"syscall"
)

// Group is the value of a flag that names a group of users, by name or by number.
type Group struct {
	name string
	id   int
}

// Given reports whether the flag was given.
func (g Group) Given() bool { return g.name != "" }

// ID returns the group ID, or -1 if the flag was not given.
func (g Group) ID() int {
	if !g.Given() {
		return -1
	}
	return g.id
}

// Explain adds a remedy to a permission error from chown. By default, the agent's systemd unit does not allow that call.
func (g Group) Explain(err error) error {
	if !g.Given() || !errors.Is(err, syscall.EPERM) {
		return err
	}
	return fmt.Errorf("%w; for the group %s, the agent's unit needs CapabilityBoundingSet=CAP_CHOWN CAP_KILL and SystemCallFilter=@chown", err, g.name)
}

// Set implements pflag.Value.
func (g *Group) Set(name string) error {
	number := name
	if found, err := user.LookupGroup(name); err == nil {
		number = found.Gid
	}
	id, err := strconv.ParseUint(number, 10, 31)
	if err != nil {
		return errors.New("this guest has no such group")
	}
	*g = Group{name: name, id: int(id)}
	return nil
}

// String implements pflag.Value.
func (g Group) String() string { return g.name }

// Type implements pflag.Value.
func (Group) Type() string { return "group" }
