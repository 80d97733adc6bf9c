package project

import (
	"context"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/python"
)

// A project in Python keeps a copy of its interpreter beside its code. So the project does not depend on the host's files after its
// deployment: the interpreter follows it into backups, to other hosts, and through updates.

// interpreterFor returns the archive for the deployment of code, or nil if the code is not Python. The archive comes from the host's
// folders, or from the project's last deployment. Owners cannot bring their own, because compiling it has no bounds.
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
		return nil, p.refusal(err)
	}
	if archive == nil || python.HashOf(archive) != b.Interpreter {
		p.pool.log.Warn("a deployment needs a Python interpreter that is not installed: put its "+python.File+" into one of the folders", "sha256", b.Interpreter.String(), "folders", p.pool.Python)
		return nil, wire.Refuse(wire.CodeQuota, "this function host does not have the Python interpreter %s; ask its operator to install that %s", b.Interpreter, python.File)
	}
	return archive, nil
}
