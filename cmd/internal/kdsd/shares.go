package kdsd

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/node"
)

// setShareDelivery configures in g how the shares of a new cluster's recovery key reach the operators.
func (c *Config) setShareDelivery(g *node.Genesis, p Platform, mode Mode, log *slog.Logger) error {
	recipients := c.Genesis.Operators.Recipients
	withoutRecoveryKey := mode == FoundDoomed
	switch {
	case withoutRecoveryKey && len(recipients) > 0:
		return cli.Usagef("genesis.operators.recipients asks for shares of a recovery key, which contradicts --without-recovery-key: remove one of them")
	case withoutRecoveryKey: // there are no shares to deliver
	case len(recipients) > 0:
		g.Recipients = recipients
		g.ShareFiles = WriteShareFiles(filepath.Join(c.Data, "shares"), log)
	case p.Shares != nil:
		g.Shares = p.Shares
	default:
		return cli.Usagef("genesis.operators.recipients is missing: name an age recipient for each operator, who then gets a share of the recovery key. " +
			"Without shares, all keys are lost permanently if a quorum of nodes is lost at once; to accept that, pass --without-recovery-key")
	}
	return nil
}

// WriteShareFiles returns a function for node.Genesis.ShareFiles that writes each share to its own file in dir. Each
// file is named after an operator's key, and only that operator can decrypt it.
func WriteShareFiles(dir string, log *slog.Logger) func([]node.ShareFile) error {
	return func(files []node.ShareFile) error {
		if err := SetAside(dir, log); err != nil {
			return err
		}
		if err := durable.MkdirAll(dir, 0o700); err != nil {
			return err
		}
		for _, f := range files {
			if err := durable.Create(filepath.Join(dir, fmt.Sprintf("share-%d-%x.age", f.Index, f.Operator[:4])), f.Data, 0o600); err != nil {
				return err
			}
		}
		log.Info("wrote the encrypted shares of the recovery key: send each operator the file named after their key, and rehearse a recovery",
			"directory", dir, "shares", len(files))
		return nil
	}
}

// SetAside renames a directory that may contain shares to dir.N, unless it is missing or empty. Such shares usually
// come from a failed bootstrap. They are never deleted, because they cannot be recreated if they are still needed.
func SetAside(dir string, log *slog.Logger) error {
	list, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if len(list) == 0 || (len(list) == 1 && list[0].Name() == "lost+found") {
		return nil
	}
	for n := 1; ; n++ {
		aside := fmt.Sprintf("%s.%d", dir, n)
		if _, err := os.Lstat(aside); err == nil {
			continue
		}
		log.Warn("found shares from an earlier bootstrap; they are kept", "directory", aside)
		return durable.Rename(dir, aside)
	}
}
