package project

import (
	"context"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/python"
)

// A Python project stores a copy of its interpreter next to its code. Once deployed, the project therefore does not
// depend on the host's files: the interpreter stays with it in backups, on other hosts, and across updates.

// interpreterFor returns the interpreter archive that the given code needs, or nil if the code is not Python. The archive
// comes from the host's directories, or from the project's previous deployment. Owners cannot supply their own
// interpreter, because its compilation is not subject to any limits.
func (p *Project) interpreterFor(ctx context.Context, code []byte) ([]byte, *wire.CallError) {
	if !python.IsBundle(code) {
		return nil, nil
	}
	b, err := python.ParseBundle(code)
	if err != nil {
		return nil, wire.Refuse(wire.CodeBadBundle, "%v", err)
	}
	if archive, err := python.Find(p.pool.Python, b.Interpreter); err == nil {
		return archive, nil
	}
	var archive []byte
	known, err := p.site.Known(ctx, p.id)
	if known {
		err = p.withStore(ctx, func() (err error) {
			archive, err = records.Read(ctx, p.store.Map, records.Interpreter)
			return err
		})
	}
	if err != nil {
		return nil, p.refusalFor(err)
	}
	if archive == nil || python.HashOf(archive) != b.Interpreter {
		p.pool.log.Warn("a deployment needs a Python interpreter that is not installed: put its "+python.File+" into one of the folders",
			"sha256", b.Interpreter.String(), "folders", p.pool.Python)
		return nil, wire.Refuse(wire.CodeQuota, "this function host does not have the Python interpreter %s; ask its operator to install that %s",
			b.Interpreter, python.File)
	}
	return archive, nil
}
