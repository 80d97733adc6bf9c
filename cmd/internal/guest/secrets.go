//go:build linux

package guest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent/svid"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// wantedSecret is a stored secret that a program shall have, as NAME=PLACE[,field=FIELD].
type wantedSecret struct {
	name  string
	place string // a file name, a variable or the id of a credential
	field string // empty: the whole value, which is JSON for a secret with fields
}

const secretHelp = "NAME omits the team and policy; ',field=NAME' selects one field of a .env file; may be repeated"

// variableName also allows the dots and hyphens that .env files and Java's settings have.
var variableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.-]{0,255}$`)

// parseSecrets reads the values of a flag. For variables, NAME,fields=A,B is short for NAME=A,field=A and NAME=B,field=B.
//
// The command names every variable. A writer of secrets who chose a name, such as LD_PRELOAD, would run code in the guest.
func parseSecrets(flag string, values []string, variables bool) (all []wantedSecret, err error) {
	if len(values) > maxKeys {
		return nil, cli.Usagef("%s: %d secrets requested, but the limit is %d", flag, len(values), maxKeys)
	}
	for _, value := range values {
		names, setting, hasSetting := strings.Cut(value, ",")
		name, place, hasPlace := strings.Cut(names, "=")
		field, isField := strings.CutPrefix(setting, "field=")
		fields, isList := strings.CutPrefix(setting, "fields=")
		switch err := api.CheckSecretName(name); {
		case err != nil:
			return nil, cli.Usagef("%s %q: %w", flag, value, err)
		case variables && isList && !hasPlace:
			for field := range strings.SplitSeq(fields, ",") {
				all = append(all, wantedSecret{name, field, field})
			}
		case variables && (place == "" || isList):
			return nil, cli.Usagef("%s %q: name the variables, as in %s=PASSWORD or %[3]s,fields=DB_USER,DB_PASSWORD", flag, value, name)
		case place == "":
			return nil, cli.Usagef("%s %q: the destination is missing; add it, as in %s=password", flag, value, name)
		case hasSetting && (!isField || field == "" || strings.Contains(field, ",")):
			return nil, cli.Usagef("%s %q: the only setting of a secret is field=NAME; a program always gets the newest version", flag, value)
		default:
			all = append(all, wantedSecret{name, place, field})
		}
	}
	return all, nil
}

// placesOf lists where a program finds keys and secrets.
func placesOf(keys []wanted, secrets []wantedSecret) (places []string) {
	for _, w := range keys {
		places = append(places, w.place)
	}
	for _, w := range secrets {
		places = append(places, w.place)
	}
	return places
}

// distinct refuses a place that is named twice.
func distinct(flag string, places []string) error {
	for i, place := range places {
		if slices.Contains(places[:i], place) {
			return cli.Usagef("%s: %s is used twice", flag, place)
		}
	}
	return nil
}

// of returns the part of a secret that is wanted, in a new slice.
func (w wantedSecret) of(s *client.Secret) ([]byte, error) {
	if w.field == "" {
		return bytes.Clone(s.Value), nil
	}
	fields, err := s.Fields()
	if err != nil {
		return nil, err
	}
	value, found := fields[w.field]
	if !found {
		return nil, fmt.Errorf("version %d of the secret %s has no field %s", s.Version, w.name, w.field)
	}
	return []byte(value), nil
}

// needPolicy refuses a guest that asks for secrets or certificates without a policy.
func (k *session) needPolicy() error {
	if k.keys.Governed() {
		return nil
	}
	return cli.Usagef("secrets and certificates belong to a policy, and this guest has none: write 'policy: POLICY:<id>' into %s, or give --policy", configFile)
}

// secret reads the newest version of a secret within the timeout. Clear its value after use.
func (k *session) secret(ctx context.Context, name string) (s *client.Secret, err error) {
	err = k.within(ctx, func(ctx context.Context) (err error) {
		s, err = k.client.Secret(ctx, k.policy, name)
		return err
	})
	if errors.Is(err, &api.Problem{Code: api.CodeNoSecret}) && strings.Count(name, "/") >= 2 {
		err = fmt.Errorf("%w; in a guest, write the name without team and policy", err)
	}
	if err != nil {
		return nil, fmt.Errorf("secret %s: %w", name, err)
	}
	return s, nil
}

// secretValue is secret for one place.
func (k *session) secretValue(ctx context.Context, w wantedSecret) ([]byte, error) {
	s, err := k.secret(ctx, w.name)
	if err != nil {
		return nil, err
	}
	defer clear(s.Value)
	return w.of(s)
}

// fillSecrets reads each secret once, so that all its fields are of one version.
func (k *session) fillSecrets(ctx context.Context, d *delivery, files, variables []wantedSecret) (err error) {
	read := map[string]*client.Secret{}
	for _, w := range slices.Concat(files, variables) {
		if read[w.name] != nil {
			continue
		}
		if read[w.name], err = k.secret(ctx, w.name); err != nil {
			return err
		}
		defer clear(read[w.name].Value)
	}
	for _, w := range files {
		value, err := w.of(read[w.name])
		if err == nil {
			err = d.add(w.place, value)
		}
		if err != nil {
			return err
		}
	}
	return d.setSecrets(variables, read, k.warn)
}

// setSecrets sets the variables that the command names.
func (d *delivery) setSecrets(variables []wantedSecret, read map[string]*client.Secret, warn func(string)) error {
	for _, w := range variables {
		value, err := w.of(read[w.name])
		if err != nil {
			return err
		}
		if bytes.IndexByte(value, 0) >= 0 {
			return fmt.Errorf("the secret %s has a NUL byte, which the variable %s cannot hold; give it as a file with --secret", w.name, w.place)
		}
		if bytes.HasSuffix(value, []byte("\n")) {
			warn(fmt.Sprintf("the variable %s ends with a newline, because the secret %s does", w.place, w.name))
		}
		d.set(w.place, string(value))
	}
	return nil
}

// certificateDir has the files of --certificate. The agent uses the same names.
const certificateDir = "tls"

// fillCertificate makes a key, and gets a certificate for it.
func (k *session) fillCertificate(ctx context.Context, d *delivery) error {
	var got *svid.SVID
	err := k.within(ctx, func(ctx context.Context) (err error) {
		got, err = svid.Get(ctx, k.client, k.policy)
		return err
	})
	if err != nil {
		return fmt.Errorf("certificate: %w", err)
	}
	k.warn(fmt.Sprintf("the certificate for %s expires at %s, and 'run' does not renew it. Restart the program before that, or use 'claviger agent --files'.",
		strings.Join(append([]string{got.ID()}, got.Chain[0].DNSNames...), ", "), got.Chain[0].NotAfter.UTC().Format(time.RFC3339)))
	return errors.Join(d.add(certificateDir+"/key.pem", got.KeyPEM()), d.add(certificateDir+"/cert.pem", got.ChainPEM()),
		d.add(certificateDir+"/bundle.pem", got.BundlePEM()))
}
