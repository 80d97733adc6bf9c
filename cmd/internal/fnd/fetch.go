package fnd

import (
	"fmt"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/enclave/functions/egress"
)

// Fetch says which servers functions may reach from this machine. Unless it is Off, it allows public servers over HTTPS, and
// the origins that are listed here. A function can reach a server only if its project lists that server too.
type Fetch struct {
	Off     bool     `yaml:"off"`
	Plain   []string `yaml:"plain"`   // origins that may be called over plain HTTP
	Private []string `yaml:"private"` // origins, http or https, whose addresses need not be public
}

// Permissions parses the lists.
func (f *Fetch) Permissions() (p egress.Permissions, err error) {
	p.Off = f.Off
	p.Plain, err = egress.ParseList(f.Plain)
	if err != nil {
		return p, fmt.Errorf("%w: fetch.plain: %w", daemon.ErrConfig, err)
	}
	p.Private, err = egress.ParseList(f.Private)
	if err != nil {
		return p, fmt.Errorf("%w: fetch.private: %w", daemon.ErrConfig, err)
	}
	return p, nil
}
