//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/platform/gramine"
)

// KeysVariable tells a program where its keys are. CREDENTIALS_DIRECTORY does too, unless systemd has given the program others.
const (
	KeysVariable        = "CLAVIGER_KEYS"
	credentialsVariable = "CREDENTIALS_DIRECTORY"
)

// runFlags say which program to run, with which keys.
type runFlags struct {
	flags
	files, variables, mounts     []string
	secretFiles, secretVariables []string
	certificate                  bool
	user                         string
}

// RunCommand starts a program with keys of a cluster.
func RunCommand(s *cli.Streams, source func() Source) *cobra.Command {
	var f runFlags
	cmd := &cobra.Command{
		Use: "run PROGRAM...", Short: "Start a program with keys, secrets and a certificate from the cluster",
		Long: `Attests to the cluster, writes the requested keys and secrets to an in-memory directory, and starts the program. $` + KeysVariable + ` names
the directory, and so does $` + credentialsVariable + ` unless it is already set. If the command may mount file systems, the directory is
` + keysDir + `: it is private to the program and its children, and disappears when they exit.

In a confidential VM, run this command as root, and use --user to drop privileges. For --gramine, see docs/how-to/gramine.md.
--pod is an experiment, because Kata 4.1 does not protect a pod's keys from its host; see docs/how-to/kubernetes.md.

--secret delivers the newest version of one of the policy's secrets. --certificate creates a TLS key with a certificate from the
cluster. Neither is renewed while the program runs; use 'claviger agent --files' for that.` + versionsHelp,
		Example: `  claviger run --key db=db.key,version=1,record=/srv/db/key.record -- /usr/bin/app --key-file ` + keysDir + `/db.key
  claviger run --user www-data --secret payments=payments.txt --certificate -- app
  claviger run --secret-env-unsafe env,fields=DB_USER,DB_PASSWORD -- app`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return f.run(cmd.Context(), args) },
	}
	cmd.Flags().SetInterspersed(false) // what follows the program is the program's
	f.register(s, source(), cmd, startTimeout)
	f.sandbox.registerFlags(cmd)
	flags := cmd.Flags()
	flags.BoolVar(&f.sandbox.Gramine, "gramine", false, "run as the entry point of a Gramine enclave; requires --cluster-id and --policy")
	flags.StringArrayVar(&f.mounts, "mount-key", nil, "`NAME=KEY_NAME`: use the key NAME for the encrypted Gramine mounts with this key_name. Accepts ',version=' and ',record='; may be repeated")
	flags.StringArrayVar(&f.files, "key", nil, "`NAME=FILE`: write a key to a file. "+wantedHelp+"; may be repeated")
	flags.StringArrayVar(&f.variables, "env-unsafe", nil, "`NAME=VARIABLE`: put a key in an environment variable. Child processes inherit it, and crash reports often include it")
	flags.StringArrayVar(&f.secretFiles, "secret", nil, "`NAME=FILE`: write a stored secret to a file. "+secretHelp)
	flags.StringArrayVar(&f.secretVariables, "secret-env-unsafe", nil, "`NAME=VARIABLE`: put a stored secret in an environment variable; NAME,fields=A,B sets the variables A and B from a .env file. "+secretHelp)
	flags.BoolVar(&f.certificate, "certificate", false, "write tls/key.pem, tls/cert.pem and tls/bundle.pem; they are not renewed")
	flags.StringVar(&f.user, "user", "", "run the program as this `user`, or USER:GROUP; each is a name or a number")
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

// order is what the flags ask for.
type order struct {
	files, variables, mounts     []wanted
	secretFiles, secretVariables []wantedSecret
	enclave                      gramine.Enclave // has the mounts
	certificate                  bool
}

func (o *order) needsPolicy() bool {
	return o.certificate || len(o.secretFiles)+len(o.secretVariables) > 0
}

func (f *runFlags) parse() (*order, error) {
	o := &order{certificate: f.certificate, enclave: f.sandbox.Enclave}
	var errs [5]error
	o.files, errs[0] = parseWanted("--key", "raw", f.files)
	o.variables, errs[1] = parseWanted("--env-unsafe", "hex", f.variables)
	o.secretFiles, errs[2] = parseSecrets("--secret", f.secretFiles, false)
	o.secretVariables, errs[3] = parseSecrets("--secret-env-unsafe", f.secretVariables, true)
	o.mounts, errs[4] = parseMountKeys(f.mounts)
	if err := errors.Join(errs[:]...); err != nil {
		return nil, err
	}
	if len(o.files)+len(o.variables)+len(o.mounts) == 0 && !o.needsPolicy() {
		return nil, cli.Usagef("nothing to deliver; pass --key (as in --key db=db.key), --secret or --certificate")
	}
	files := placesOf(o.files, o.secretFiles)
	if o.certificate && slices.Contains(files, certificateDir) {
		return nil, cli.Usagef("--certificate writes the directory %s, so no file can have that name", certificateDir)
	}
	for _, name := range placesOf(nil, o.secretVariables) {
		if !variableName.MatchString(name) {
			return nil, cli.Usagef("--secret-env-unsafe: %q is not a valid variable name", name)
		}
	}
	return o, errors.Join(fileName("--key", placesOf(o.files, nil)), fileName("--secret", placesOf(nil, o.secretFiles)), distinct("--secret", files),
		distinct("--secret-env-unsafe", placesOf(o.variables, o.secretVariables)), oneEach("--env-unsafe", o.variables), relate(o.files, o.variables, o.mounts), f.checkGramine(o))
}

func (f *runFlags) run(ctx context.Context, args []string) error {
	o, err := f.parse()
	if err != nil {
		return err
	}
	d := &delivery{args: args, env: f.s.Env, files: map[string][]byte{}}
	if d.program, err = exec.LookPath(args[0]); err != nil {
		return cli.Usagef("%s cannot be run, so no keys were requested: %w", args[0], err)
	}
	if d.user, err = lookUp(f.user); err != nil {
		return err
	}
	if u := d.user; u != nil {
		d.set("HOME", u.home)
		d.set("USER", u.name)
		d.set("LOGNAME", u.name)
	}
	if err := f.open(ctx, func(ctx context.Context, k *session) error { return k.deliver(ctx, d, o) }); err != nil {
		return err
	}
	if inProcess, ok := f.source.(program); ok {
		return inProcess.Start(d.files)
	}
	if f.sandbox.Gramine {
		f.warnOfLockedMounts(o)
		return d.execInGramine(o.enclave)
	}
	return d.start()
}

// program is a Source that is also the program of 'run'. A test in fake time cannot become another process.
type program interface {
	Start(files map[string][]byte) error
}

// deliver gets all that a program shall have.
func (k *session) deliver(ctx context.Context, d *delivery, o *order) error {
	if err := k.needPolicy(); err != nil && o.needsPolicy() {
		return err
	}
	if err := k.unlockMounts(ctx, o.enclave, o.mounts); err != nil { // first, because the records of other keys may be on these mounts
		return err
	}
	if err := k.fill(ctx, d, o.files, o.variables); err != nil {
		return err
	}
	if err := k.fillSecrets(ctx, d, o.secretFiles, o.secretVariables); err != nil || !o.certificate {
		return err
	}
	return k.fillCertificate(ctx, d)
}

// fill gets all keys of a delivery.
func (k *session) fill(ctx context.Context, d *delivery, files, variables []wanted) error {
	for _, w := range files {
		contents, err := k.files(ctx, w)
		if err != nil {
			return err
		}
		for name, key := range contents {
			if err := d.add(name, key); err != nil {
				return err
			}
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

// add gives the program a file.
func (d *delivery) add(name string, content []byte) error {
	if _, twice := d.files[name]; twice {
		return cli.Usagef("--key: the file name %s is used twice, once by version=all; rename one of them", name)
	}
	d.files[name] = content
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
		if err := os.MkdirAll(filepath.Dir(dir+"/"+name), 0o700); err != nil {
			return err
		}
		f, err := os.OpenFile(dir+"/"+name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o400)
		if err != nil {
			return fmt.Errorf("cannot write to the in-memory key directory: %w", err)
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
	if d.user != nil { // last, so that the user cannot put links into it while root writes
		if err := os.Lchown(dir+"/"+certificateDir, d.user.uid, d.user.gid); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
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
