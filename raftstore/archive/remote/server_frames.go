package remote

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"syscall"

	core "github.com/claviger/claviger/internal/core/remote"
)

// fault encodes err as the payload of a fault.
func fault(err error) []byte {
	code := core.CodeFailed
	_, kept := errors.AsType[*core.KeptError](err)
	switch {
	case kept:
		code = core.CodeKept
	case errors.Is(err, fs.ErrExist):
		code = core.CodeExists
	case errors.Is(err, ErrMissing):
		code = core.CodeMissing
	case errors.Is(err, ErrBusy):
		code = core.CodeBusy
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		code = core.CodeFull
	}
	text := core.Printable(err.Error())
	return append([]byte{code}, text...)
}

// parseHello is the reverse; a list has no name.
func parseHello(payload []byte) (Name, error) {
	rest, ok := bytes.CutPrefix(payload, []byte(core.Magic))
	if !ok {
		return Name{}, fmt.Errorf("%w: the connection does not begin with %q", ErrProtocol, core.Magic)
	}
	if len(rest) == 0 {
		return Name{}, nil
	}
	n, _, err := core.ParseName(rest)
	return n, err
}
