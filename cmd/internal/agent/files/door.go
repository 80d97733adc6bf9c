//go:build linux

package files

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/renewal"
	"github.com/claviger/claviger/cmd/internal/agent/svid"
	"github.com/claviger/claviger/kds/api"
)

// Door is the --files endpoint. It implements agent.Door.
type Door struct {
	certificates  *renewal.Source
	path          string
	group         agent.Group
	only, signals []string
}

// NewDoor returns an endpoint that writes the secrets of the agent's policy, and the certificates from a source.
func NewDoor(certificates *renewal.Source) *Door { return &Door{certificates: certificates} }

// Register implements agent.Door.
func (d *Door) Register(flags *pflag.FlagSet) {
	flags.StringVar(&d.path, "files", "", "keep secrets and a certificate as files in this `directory`, which must be in memory")
	flags.Var(&d.group, "files-group", "`group` whose members may read --files, in addition to root and the agent's user")
	flags.StringArrayVar(&d.only, "files-only", nil, "write only this `part`: tls, secrets, secrets/NAME or secrets/FOLDER/; may be repeated")
	flags.StringArrayVar(&d.signals, "files-signal", nil, "`SIGNAL:PIDFILE`: signal a program when files change, as in HUP:/run/nginx.pid; may be repeated")
}

// Wanted implements agent.Door.
func (d *Door) Wanted() (bool, error) {
	if d.path == "" {
		if d.group.Given() || len(d.only) > 0 || len(d.signals) > 0 {
			return false, errors.New("--files-group, --files-only and --files-signal need --files")
		}
		return false, nil
	}
	_, _, selectionErr := d.parseSelection()
	_, signalErr := parsePrograms(d.signals)
	return true, errors.Join(selectionErr, signalErr)
}

// selection lists names of secrets, and folders, which end with a slash. The empty string selects all secrets.
type selection []string

func isFolder(choice string) bool { return choice == "" || strings.HasSuffix(choice, "/") }

func (s selection) includes(name string) bool {
	return slices.ContainsFunc(s, func(choice string) bool {
		return name == choice || (isFolder(choice) && strings.HasPrefix(name, choice))
	})
}

// parseSelection parses --files-only. It returns whether the certificate is selected, and which secrets are.
func (d *Door) parseSelection() (tls bool, secrets selection, err error) {
	if len(d.only) == 0 {
		return true, selection{""}, nil // the default is the certificate and all secrets
	}
	for _, part := range d.only {
		top, name, _ := strings.Cut(part, "/")
		switch {
		case top == tlsLink && name == "":
			tls = true
		case top != secretsDir:
			return false, nil, fmt.Errorf("--files-only %s: write tls, secrets, secrets/NAME or secrets/FOLDER/", part)
		default:
			if err := api.CheckSecretName(strings.TrimSuffix(name, "/")); err != nil && name != "" { // an empty name selects all secrets
				return false, nil, fmt.Errorf("--files-only %s: %w", part, err)
			}
			secrets = append(secrets, name)
		}
	}
	return tls, secrets, nil
}

// Open implements agent.Door. It returns after it has written the initial files.
func (d *Door) Open(ctx context.Context, a *agent.Agent) (func(context.Context) error, error) {
	if !strings.HasPrefix(a.Policy, "POLICY:") {
		return nil, errors.New("--files: secrets and certificates belong to a policy, and the agent has none: start it with --policy POLICY:<id>")
	}
	dir, err := openDirectory(d.path, d.group.ID())
	if err != nil {
		return nil, fmt.Errorf("--files: %w", d.group.Explain(err))
	}
	swaps, _ := os.ReadFile("/proc/swaps")
	if strings.Count(string(swaps), "\n") > 1 { // the first line is a heading
		a.Log.Warn("--files: this guest has swap, so the files can reach a disk; turn it off, or encrypt it")
	}
	tasks, err := d.writeInitialFiles(ctx, a, dir)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("--files: %w", err), dir.close())
	}
	return func(ctx context.Context) error {
		group, ctx := errgroup.WithContext(ctx)
		for _, task := range tasks {
			group.Go(func() error { return task(ctx) })
		}
		// If a file cannot be written or removed, the agent exits. Otherwise programs would mistake an outdated file for a current one.
		if err := errors.Join(group.Wait(), dir.close()); err != nil {
			return fmt.Errorf("--files: %w", err)
		}
		return nil
	}, nil
}

// writeInitialFiles writes the selected files, and returns the tasks that keep them up to date.
func (d *Door) writeInitialFiles(ctx context.Context, a *agent.Agent, dir *directory) (tasks []func(context.Context) error, err error) {
	tls, selected, _ := d.parseSelection() // Wanted has validated both flags
	programs, _ := parsePrograms(d.signals)
	for i, p := range programs {
		p.recordFile = filepath.Join(d.path, ownDir, fmt.Sprint("program-", i))
	}
	signals := &signaller{programs: programs, log: a.Log, changes: make(chan struct{}, 1)}
	if len(selected) > 0 {
		s := &secretSyncer{agent: a, dir: dir, selected: selected, files: map[string]*secretFile{}}
		if err := s.syncInitially(ctx); err != nil {
			return nil, err
		}
		tasks = append(tasks, func(ctx context.Context) error { return s.keepInSync(ctx, signals.notifyChange) })
	}
	if tls {
		renew, err := d.certificates.Open(ctx, a)
		if err != nil {
			return nil, err
		}
		first := d.certificates.Current()
		if err := errors.Join(first.Err, dir.setTLS(tlsFiles(first.SVID))); err != nil {
			return nil, err
		}
		tasks = append(tasks,
			func(ctx context.Context) error {
				renew(ctx)
				return nil
			},
			func(ctx context.Context) error { return d.followTLS(ctx, dir, first, signals.notifyChange) },
		)
	}
	signals.signalRunningPrograms()
	return append(tasks, signals.run), nil
}

// followTLS rewrites the TLS files and calls notify whenever the certificate changes, until ctx ends. The argument
// written is the state that the files contain at the start.
func (d *Door) followTLS(ctx context.Context, dir *directory, written renewal.State, notify func()) error {
	for {
		select {
		case <-ctx.Done():
		case <-written.Changed:
		}
		if ctx.Err() != nil {
			return nil
		}
		current := d.certificates.Current()
		if current.SVID != written.SVID {
			if err := dir.setTLS(tlsFiles(current.SVID)); err != nil {
				return err
			}
			notify()
		}
		written = current
	}
}

// tlsFiles returns the contents of the TLS files by name, or nil if there is no certificate.
func tlsFiles(s *svid.SVID) map[string][]byte {
	if s == nil {
		return nil
	}
	return map[string][]byte{
		"key.pem":    s.KeyPEM(),
		"cert.pem":   s.ChainPEM(),
		"both.pem":   append(s.ChainPEM(), s.KeyPEM()...),
		"bundle.pem": s.BundlePEM(),
	}
}
