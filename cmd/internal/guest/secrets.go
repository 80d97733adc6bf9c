//go:build linux

package guest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent/svid"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// secretSpec describes a stored secret for a program. Its syntax is NAME=DESTINATION[,field=FIELD|,merge=LIST].
type secretSpec struct {
	name        string
	destination string // a file name, an environment variable or a credential ID
	field       string // if empty, the whole value, which is JSON for a secret with fields
	mergeList   string // a file with names of fields; see fetchMergedSecret
}

const secretHelp = "NAME omits the team and policy; ',field=NAME' selects one field of a .env file; " +
	"for a file, ',merge=LIST' lets a secret NAME.FIELD replace each field that the file LIST names; may be repeated"

// variableName matches the name of an environment variable. It allows dots and hyphens, which .env files and Java settings use.
var variableName = lazyregexp.New(`^[A-Za-z_][A-Za-z0-9_.-]{0,255}$`)

// parseSecrets parses the values of a flag. If asVariables is set, the destinations are environment variables, and
// NAME,fields=A,B is short for NAME=A,field=A and NAME=B,field=B.
//
// The command line must name every variable. If the writer of a secret could choose a name such as LD_PRELOAD, they could
// run code in the guest.
func parseSecrets(flag string, values []string, asVariables bool) (all []secretSpec, err error) {
	if len(values) > maxKeys {
		return nil, cli.Usagef("%s: %d secrets requested, but the limit is %d", flag, len(values), maxKeys)
	}
	for _, value := range values {
		target, setting, hasSetting := strings.Cut(value, ",")
		name, destination, hasDestination := strings.Cut(target, "=")
		field, isField := strings.CutPrefix(setting, "field=")
		fields, isList := strings.CutPrefix(setting, "fields=")
		mergeList, isMerge := strings.CutPrefix(setting, "merge=")
		if err := api.CheckSecretName(name); err != nil {
			return nil, cli.Usagef("%s %q: %w", flag, value, err)
		}

		isSingleField := isField && field != "" && !strings.Contains(field, ",")
		switch {
		case asVariables && isList && !hasDestination:
			for field := range strings.SplitSeq(fields, ",") {
				all = append(all, secretSpec{name: name, destination: field, field: field})
			}
		case asVariables && (destination == "" || isList):
			return nil, cli.Usagef("%s %q: name the variables, as in %s=PASSWORD or %s,fields=DB_USER,DB_PASSWORD", flag, value, name, name)
		case destination == "":
			return nil, cli.Usagef("%s %q: the destination is missing; add it, as in %s=password", flag, value, name)
		case isMerge && mergeList != "" && !asVariables:
			all = append(all, secretSpec{name: name, destination: destination, mergeList: mergeList})
		case hasSetting && !isSingleField:
			return nil, cli.Usagef("%s %q: the only setting of a secret is field=NAME, or merge=LIST for a file; a program always gets the newest version", flag, value)
		default:
			all = append(all, secretSpec{name: name, destination: destination, field: field})
		}
	}
	return all, nil
}

// destinationsOf lists the destinations of keys and secrets.
func destinationsOf(keys []keySpec, secrets []secretSpec) (destinations []string) {
	for _, spec := range keys {
		destinations = append(destinations, spec.destination)
	}
	for _, spec := range secrets {
		destinations = append(destinations, spec.destination)
	}
	return destinations
}

// checkDistinct refuses a destination that appears twice.
func checkDistinct(flag string, destinations []string) error {
	for i, destination := range destinations {
		if slices.Contains(destinations[:i], destination) {
			return cli.Usagef("%s: %s is used twice", flag, destination)
		}
	}
	return nil
}

// extractValue returns a copy of the requested field of a secret, or of its whole value.
func (spec secretSpec) extractValue(s *client.Secret) ([]byte, error) {
	if spec.field == "" {
		return bytes.Clone(s.Value), nil
	}
	fields, err := s.Fields()
	if err != nil {
		return nil, err
	}
	value, found := fields[spec.field]
	if !found {
		return nil, fmt.Errorf("version %d of the secret %s has no field %s", s.Version, spec.name, spec.field)
	}
	return []byte(value), nil
}

// checkHasPolicy fails if the guest has no policy. Secrets and certificates require one.
func (sess *session) checkHasPolicy() error {
	if sess.keys.Governed() {
		return nil
	}
	return cli.Usagef("secrets and certificates belong to a policy, and this guest has none: write 'policy: POLICY:<id>' into %s, or give --policy", configFile)
}

// fetchSecret reads the newest version of a secret under the session's timeout. The caller should clear its value after use.
func (sess *session) fetchSecret(ctx context.Context, name string) (s *client.Secret, err error) {
	err = sess.withTimeout(ctx, func(ctx context.Context) (err error) {
		s, err = sess.client.Secret(ctx, sess.policy, name)
		return err
	})
	if errors.Is(err, &api.Problem{Code: api.CodeNoSecret}) && strings.Count(name, "/") >= 2 { // looks like team/policy/name
		err = fmt.Errorf("%w; in a guest, write the name without team and policy", err)
	}
	if err != nil {
		return nil, fmt.Errorf("secret %s: %w", name, err)
	}
	return s, nil
}

// fetchSecretValue reads a secret, and returns the part that spec selects.
func (sess *session) fetchSecretValue(ctx context.Context, spec secretSpec) ([]byte, error) {
	if spec.mergeList != "" {
		return sess.fetchMergedSecret(ctx, spec.name, spec.mergeList)
	}
	s, err := sess.fetchSecret(ctx, spec.name)
	if err != nil {
		return nil, err
	}
	defer clear(s.Value)
	return spec.extractValue(s)
}

// fillSecrets adds secrets to the program's files and environment. It reads each secret only once, so that all of its fields come
// from the same version.
func (sess *session) fillSecrets(ctx context.Context, d *delivery, files, variables []secretSpec) (err error) {
	fetched := map[string]*client.Secret{}
	for _, spec := range slices.Concat(files, variables) {
		if spec.mergeList != "" || fetched[spec.name] != nil {
			continue
		}
		fetched[spec.name], err = sess.fetchSecret(ctx, spec.name)
		if err != nil {
			return err
		}
		defer clear(fetched[spec.name].Value)
	}
	for _, spec := range files {
		var value []byte
		if spec.mergeList != "" {
			value, err = sess.fetchMergedSecret(ctx, spec.name, spec.mergeList)
		} else {
			value, err = spec.extractValue(fetched[spec.name])
		}
		if err != nil {
			return err
		}
		if err := d.addFile(spec.destination, value); err != nil {
			return err
		}
	}
	return d.setSecrets(variables, fetched, sess.warn)
}

// setSecrets sets environment variables from secrets that have already been fetched.
func (d *delivery) setSecrets(variables []secretSpec, fetched map[string]*client.Secret, warn func(string)) error {
	for _, spec := range variables {
		value, err := spec.extractValue(fetched[spec.name])
		if err != nil {
			return err
		}
		if bytes.IndexByte(value, 0) >= 0 {
			return fmt.Errorf("the secret %s has a NUL byte, which the variable %s cannot hold; give it as a file with --secret", spec.name, spec.destination)
		}
		if bytes.HasSuffix(value, []byte("\n")) {
			warn(fmt.Sprintf("the variable %s ends with a newline, because the secret %s does", spec.destination, spec.name))
		}
		d.setVariable(spec.destination, string(value))
	}
	return nil
}

// certificateDir is the folder for the files of --certificate. The agent uses the same names.
const certificateDir = "tls"

// fillCertificate generates a key, obtains a certificate for it, and adds both and the CA bundle to the program's files.
func (sess *session) fillCertificate(ctx context.Context, d *delivery) error {
	var got *svid.SVID
	var asked time.Time
	err := sess.withTimeout(ctx, func(ctx context.Context) (err error) {
		asked = time.Now()
		got, err = svid.Get(ctx, sess.client, sess.policy)
		return err
	})
	if err != nil {
		return fmt.Errorf("certificate: %w", err)
	}
	if err := d.addCertificate(got, asked); err != nil {
		return err
	}

	leaf := got.Chain[0]
	names := append([]string{got.ID()}, leaf.DNSNames...)
	sess.warn(fmt.Sprintf(
		"the certificate for %s expires at %s, and 'run' does not renew it. Restart the program before that, or use 'claviger agent --files'.",
		strings.Join(names, ", "), leaf.NotAfter.UTC().Format(time.RFC3339)))
	return nil
}

func (d *delivery) addCertificate(got *svid.SVID, asked time.Time) error {
	if err := got.CheckClock(time.Now(), time.Since(asked)); err != nil {
		return fmt.Errorf("certificate: %w", err)
	}
	return errors.Join(
		d.addFile(certificateDir+"/key.pem", got.KeyPEM()),
		d.addFile(certificateDir+"/cert.pem", got.ChainPEM()),
		d.addFile(certificateDir+"/bundle.pem", got.BundlePEM()),
	)
}
