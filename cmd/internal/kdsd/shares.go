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

// shareOut says who gets the shares of a new cluster's recovery key.
func (c *Config) shareOut(g *node.Genesis, p Platform, mode Mode, log *slog.Logger) error {
	recipients := c.Genesis.Operators.Recipients
	switch {
	case mode == FoundDoomed && len(recipients) > 0:
		return cli.Usagef("genesis.operators.recipients asks for shares of a recovery key, which contradicts --without-recovery-key: remove one of them")
	case mode == FoundDoomed:
	case len(recipients) > 0:
		g.Recipients, g.ShareFiles = recipients, WriteShareFiles(filepath.Join(c.Data, "shares"), log)
	case p.Shares != nil:
		g.Shares = p.Shares
	default:
		return cli.Usagef("genesis.operators.recipients is missing: name an age recipient for each operator, who then gets a share of the recovery key. " +
			"Without shares, all keys are lost permanently if a quorum of nodes is lost at once; to accept that, pass --without-recovery-key")
	}
	return nil
}

// WriteShareFiles returns a genesis' ShareFiles that writes each share to a file of its own below dir. Only the operator whose
// name it has can read it.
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

// SetAside renames a directory with shares. They are of a founding that has failed, as a rule; nobody can make them again if not.
func SetAside(dir string, log *slog.Logger) error {
	if list, err := os.ReadDir(dir); errors.Is(err, fs.ErrNotExist) || (err == nil && (len(list) == 0 || (len(list) == 1 && list[0].Name() == "lost+found"))) {
		return nil
	} else if err != nil {
		return err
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
