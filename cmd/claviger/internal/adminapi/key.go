package adminapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
)

// withoutPrompts returns an environment in which ssh-keygen fails instead of asking for a passphrase. Nobody watches a server's
// terminal, so a prompt would block every change.
func withoutPrompts(env []string) []string {
	return slices.Concat(env, []string{"SSH_ASKPASS_REQUIRE=force", "SSH_ASKPASS=false"})
}

// checkKey checks that the key can sign and that its journal can be written. It sets srv.signer.
func (srv *server) checkKey(ctx context.Context) error {
	journals := journal.Paths(srv.key)
	if len(journals) == 0 {
		return cli.Usagef("--key %s does not exist, or is not a regular file", srv.key)
	}
	if !srv.readOnly {
		if err := checkWritable(journals[0]); err != nil {
			return fmt.Errorf("the journal %s cannot be written, so 'claviger repair' could not restore this server's changes: %w\n"+
				"Copy the key to a writable folder, or use --read-only", journals[0], err)
		}
	}

	ctx, cancel, err := srv.cluster.Limited(ctx)
	if err != nil {
		return err
	}
	defer cancel()
	text := []byte("claviger/api/key-check/v1\n") // not a statement, so its signature authorises nothing
	signature, err := gate.SignRead(ctx, &cli.Streams{Env: srv.env, Err: io.Discard}, srv.key, text)
	if err != nil {
		return fmt.Errorf("%w\nThe server cannot ask for a passphrase. If the key has one, load it with ssh-add first", err)
	}
	key, err := govern.Verify(text, signature)
	if err != nil {
		return err
	}
	srv.signer = key.Fingerprint()
	return nil
}

// checkWritable does not create a missing journal, because an empty one would hide that the real one is elsewhere.
func checkWritable(path string) error {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_APPEND, 0)
	if err == nil {
		return file.Close()
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	probe, err := os.CreateTemp(filepath.Dir(path), ".claviger-")
	if err != nil {
		return err
	}
	return errors.Join(probe.Close(), os.Remove(probe.Name()))
}
