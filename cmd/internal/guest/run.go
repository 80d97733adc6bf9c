//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// KeysVariable tells a program where its keys are. CREDENTIALS_DIRECTORY does too, unless systemd has given the program others.
const (
	KeysVariable        = "CLAVIGER_KEYS"
	credentialsVariable = "CREDENTIALS_DIRECTORY"
)

// runFlags say which program to run, with which keys.
type runFlags struct {
	flags
	files, variables []string
	user             string
}

// RunCommand starts a program with keys of a cluster.
func RunCommand(s *cli.Streams, source func() Source) *cobra.Command {
	var f runFlags
	cmd := &cobra.Command{
		Use: "run PROGRAM...", Short: "Start a program with keys that only this guest's code gets",
		Long: `Gets keys from the cluster, writes each to a file that is in memory only, and becomes the program. Root's program finds the files in
` + keysDir + `, which nobody else sees, and which is gone when the program and all that it has started have ended. In any case $` + KeysVariable + `
names the directory, and so does $` + credentialsVariable + `, as systemd does.

Only root asks for keys in a TDX guest; --user names the user that the program runs as.` + versionsHelp,
		Example: `  claviger run --key db=db.key -- /usr/bin/app --key-file ` + keysDir + `/db.key
  claviger run --user www-data --key 'tls=tls.pem,purpose=ed25519,format=pem' -- app`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return f.run(cmd.Context(), args) },
	}
	cmd.Flags().SetInterspersed(false) // what follows the program is the program's
	f.register(s, source(), cmd, startTimeout)
	flags := cmd.Flags()
	flags.StringArrayVar(&f.files, "key", nil, "`NAME=FILE`: a file with a key. "+wantedHelp+"; may be repeated")
	flags.StringArrayVar(&f.variables, "env-unsafe", nil, "`NAME=VARIABLE`: a key in the environment, which every child process inherits and error reports often contain")
	flags.StringVar(&f.user, "user", "", "`name` or number of the user to run the program as")
	return cmd
}

// delivery is a program with its keys.
type delivery struct {
	program string
	args    []string // the first is the program's name
	env     []string
	user    *account
	files   map[string][]byte
}

func (f *runFlags) run(ctx context.Context, args []string) error {
	files, err := parseWanted("--key", "raw", f.files)
	if err != nil {
		return err
	}
	if err := fileName("--key", files); err != nil {
		return err
	}
	variables, err := parseWanted("--env-unsafe", "hex", f.variables)
	if err != nil {
		return err
	}
	if err := errors.Join(oneEach("--env-unsafe", variables), relate(files, variables)); err != nil {
		return err
	}
	if len(files)+len(variables) == 0 {
		return cli.Usagef("which keys? Name one with --key, as in --key db=db.key")
	}
	d := &delivery{args: args, env: f.s.Env, files: map[string][]byte{}}
	if d.program, err = exec.LookPath(args[0]); err != nil {
		return cli.Usagef("%s cannot be run, so no keys were asked for: %w", args[0], err)
	}
	if d.user, err = lookUp(f.user); err != nil {
		return err
	}
	if err := f.open(ctx, func(ctx context.Context, k *session) error { return k.fill(ctx, d, files, variables) }); err != nil {
		return err
	}
	return d.start()
}

// fill gets all keys of a delivery.
func (k *session) fill(ctx context.Context, d *delivery, files, variables []wanted) error {
	for _, w := range files {
		contents, err := k.files(ctx, w)
		if err != nil {
			return err
		}
		for name, key := range contents {
			if d.files[name] != nil {
				return cli.Usagef("--key: the file %s is there twice, once by version=all", name)
			}
			d.files[name] = key
		}
	}
	for _, w := range variables {
		w.variable = true
		key, err := k.get(ctx, w)
		if err != nil {
			return err
		}
		if w.format == "raw" {
			return cli.Usagef("--env-unsafe %s: a variable cannot hold raw bytes; use format=hex or base64", w.place)
		}
		d.set(w.place, strings.TrimSpace(string(key)))
	}
	k.warnOfImage(files, variables)
	return nil
}

// set changes a variable of the program.
func (d *delivery) set(name, value string) {
	d.env = append(without(d.env, name), name+"="+value)
}

func without(env []string, name string) (left []string) {
	for _, pair := range env {
		if !strings.HasPrefix(pair, name+"=") {
			left = append(left, pair)
		}
	}
	return left
}

// write puts the keys into a directory in memory.
func (d *delivery) write(dir string) error {
	for name, key := range d.files {
		f, err := os.OpenFile(dir+"/"+name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o400)
		if err != nil {
			return fmt.Errorf("keys are written to memory: %w", err)
		}
		_, err = f.Write(key)
		if d.user != nil {
			err = errors.Join(err, f.Chown(d.user.uid, d.user.gid))
		}
		clear(key)
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	if d.user != nil {
		if err := os.Chown(dir, d.user.uid, d.user.gid); err != nil {
			return err
		}
	}
	d.set(KeysVariable, dir)
	if (&cli.Streams{Env: d.env}).Getenv(credentialsVariable) == "" {
		d.set(credentialsVariable, dir)
	}
	return nil
}
