//go:build linux

package guest

import (
	"context"
	"fmt"
	"os"
	"strings"
	"syscall"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/guest/gramine"
	"github.com/claviger/claviger/kds/derive"
)

// mountPurpose yields the key size of Gramine's encrypted files. It must never change, because stored data depends on it.
const mountPurpose = "raw/16"

// parseMountKeys reads the values of --mount-key.
func parseMountKeys(values []string) ([]keySpec, error) {
	mounts, err := parseKeySpecs("--mount-key", "raw", values)
	if err != nil {
		return nil, err
	}
	purpose, err := derive.ParsePurpose(mountPurpose)
	if err != nil {
		return nil, err
	}
	for i, spec := range mounts {
		switch {
		case strings.Contains(values[i], ",purpose=") || strings.Contains(values[i], ",format="):
			return nil, cli.Usagef("--mount-key %q: a mount key is always 16 raw bytes; remove purpose= and format=", values[i])
		case spec.destination[0] == '_' || !variableName.MatchString(spec.destination): // Gramine reserves the underscore for sealing keys
			return nil, cli.Usagef(
				"--mount-key %q: expected the mount's key_name after '='. It must start with a letter, and contain only letters, digits, '_', '.' and '-'",
				values[i])
		}
		mounts[i].purpose = purpose
	}
	return mounts, checkSingleVersions("--mount-key", mounts)
}

// checkGramine compares the flags with the enclave's manifest, before any key is requested.
func (f *runFlags) checkGramine(request *runRequest) error {
	switch {
	case !f.sandbox.Gramine && len(request.mounts) > 0:
		return cli.Usagef("--mount-key requires --gramine")
	case !f.sandbox.Gramine:
		return nil
	case f.user != "":
		return cli.Usagef("--user is not supported with --gramine; set loader.uid and loader.gid in the Gramine manifest")
	}
	// Gramine does not report the type of a file system, so we can only check that the directory exists.
	writesFiles := request.certificate || len(request.files) > 0 || len(request.secretFiles) > 0
	if _, err := os.Stat(f.sandbox.Enclave.Root + keysDir); err != nil && writesFiles {
		return cli.Usagef(`the directory for keys and secrets is missing: %w; add { type = "tmpfs", path = %q } to fs.mounts in the Gramine manifest`,
			err, keysDir)
	}
	return f.sandbox.Enclave.CheckMounts(destinationsOf(request.mounts, nil))
}

// unlockMounts sets the keys of encrypted mounts.
func (sess *session) unlockMounts(ctx context.Context, e gramine.Enclave, mounts []keySpec) error {
	for _, spec := range mounts {
		key, err := sess.fetchKey(ctx, spec)
		if err != nil {
			return err
		}
		err = e.SetKey(spec.destination, key)
		clear(key)
		if err != nil {
			return err
		}
	}
	return nil
}

// warnOfLockedMounts warns about encrypted mounts that have no key. The program still starts, because it may set these keys itself.
// No data can be lost, because Gramine refuses to open a file on such a mount.
func (f *runFlags) warnOfLockedMounts(request *runRequest) {
	for _, name := range request.enclave.UnsetKeys() {
		fmt.Fprintf(f.s.Err,
			"claviger: the encrypted mounts with key_name %q stay locked, so the program cannot open their files; add a --mount-key for them\n", name)
	}
}

// execInGramine replaces this process with the program. A child process would be a new enclave, which does not inherit a tmpfs.
func (d *delivery) execInGramine(e gramine.Enclave) error {
	if err := d.writeFiles(e.Root + keysDir); err != nil {
		return err
	}
	err := syscall.Exec(d.program, d.args, d.env) // returns only on failure
	return fmt.Errorf("cannot start %s: %w; check that the Gramine manifest mounts it and lists it in sgx.trusted_files", d.program, err)
}
