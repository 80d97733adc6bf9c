package guestlogs

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/cmd/internal/container/logapi"
	"github.com/claviger/claviger/cmd/internal/userinput"
)

const (
	maxFile          = 1 << 20
	allowExpiredFlag = "allow-expired-unsafe"
)

// DevGuestFile contains a DevGuest as JSON. The path is relative to the guest's folder.
const DevGuestFile = "out-dev/logs.json"

// DevGuest is what 'claviger guest up' records, so that the commands need no flags in development.
type DevGuest struct {
	Port   uint16 `json:"port"` // of 127.0.0.1
	Policy string `json:"policy"`
	World  string `json:"world"` // the absolute path of the simulator's world
	Key    string `json:"key"`   // the absolute path of the reader's key
}

// guestFlags select a guest and the reader's key.
type guestFlags struct {
	s               *cli.Streams
	cluster         connect.Flags
	address, policy string
	key, caFile     string
	allowExpired    bool
	development     bool
}

func (f *guestFlags) register(s *cli.Streams, cmd *cobra.Command) {
	f.s = s
	flags := cmd.Flags()
	f.cluster.Register(s, flags)
	flags.StringVar(&f.address, "address", "", fmt.Sprintf("the guest's `address`, as HOST or HOST:PORT; the default port is %d", container.LogPort))
	flags.StringVar(&f.policy, "policy", "", "the `policy` that the guest must have, as TEAM/NAME")
	flags.StringVar(&f.key, "key", "", "`file` of your SSH key")
	flags.StringVar(&f.caFile, "ca", "", "`file` from 'claviger certificate bundle', to use instead of asking the cluster")
	flags.BoolVar(&f.allowExpired, allowExpiredFlag, false, "accept an expired certificate, although a revoked build could then pose as the guest")
}

// withClient passes a client of the selected guest to use, and adds a remedy to its error.
func (f *guestFlags) withClient(cmd *cobra.Command, use func(context.Context, *logapi.Client) error) error {
	ctx := cmd.Context()
	if f.address == "" {
		if err := f.selectDevGuest(cmd); err != nil {
			return err
		}
	}
	guest, err := f.describeGuest(ctx)
	if err != nil {
		return err
	}
	client, err := logapi.NewClient(guest, func(statement []byte) ([]byte, error) { return gate.SignRead(ctx, f.s, f.key, statement) })
	if err != nil {
		return err
	}
	return f.addRemedy(use(ctx, client))
}

func (f *guestFlags) selectDevGuest(cmd *cobra.Command) error {
	if err := cli.Unused(cmd, "without --address", "policy", "cluster", "sim", "endpoint", "ca"); err != nil {
		return err
	}
	if _, err := os.Stat(DevGuestFile); err != nil {
		return cli.Usagef("--address is missing, and 'claviger guest up' has not started a Compose file in this directory")
	}
	text, err := f.s.ReadText(DevGuestFile, maxFile)
	if err != nil {
		return err
	}
	var guest DevGuest
	if err := json.Unmarshal(text, &guest); err != nil {
		return fmt.Errorf("%s: %w; 'claviger guest up' writes it again", DevGuestFile, err)
	}
	f.development = true
	f.address = fmt.Sprint("127.0.0.1:", guest.Port)
	f.policy = guest.Policy
	f.key = cmp.Or(f.key, guest.Key)
	f.cluster.Sim = guest.World
	f.cluster.Cluster = filepath.Join(filepath.Dir(guest.World), "cluster.json")
	return nil
}

func (f *guestFlags) describeGuest(ctx context.Context) (logapi.Guest, error) {
	address, err := withDefaultPort(f.address)
	switch {
	case err != nil:
		return logapi.Guest{}, err
	case !userinput.IsPolicyName(f.policy):
		return logapi.Guest{}, cli.Usagef("--policy must name the guest's policy as TEAM/NAME, so that no other guest can answer")
	case f.key == "":
		return logapi.Guest{}, cli.Usagef("--key is missing: pass an SSH key that the Compose file lists under x-claviger.log_readers")
	case f.cluster.Timeout <= 0:
		return logapi.Guest{}, cli.Usagef("--timeout %s: use a duration above zero, such as 30s", f.cluster.Timeout)
	}
	guest := logapi.Guest{Address: address, Policy: f.policy, Now: time.Now(), AllowExpiredUnsafe: f.allowExpired, Timeout: f.cluster.Timeout}
	if f.caFile != "" {
		guest.Authorities, err = f.readAuthorities()
		return guest, err
	}
	err = f.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) (err error) {
		guest.Now = v.Target.Now()
		guest.Authorities, err = v.Client.Bundle(ctx)
		return connect.Unreached(err)
	})
	if err != nil && !f.development {
		return logapi.Guest{}, fmt.Errorf("%w\nTo read from the guest without the cluster, pass a saved copy of its CA certificates with --ca", err)
	}
	return guest, err
}

func withDefaultPort(address string) (string, error) {
	if ip, err := netip.ParseAddr(address); err == nil {
		return netip.AddrPortFrom(ip, container.LogPort).String(), nil
	}
	parsed, err := url.Parse("//" + address)
	if err != nil || parsed.Host != address || parsed.Hostname() == "" {
		return "", cli.Usagef("--address must be HOST or HOST:PORT, such as notes.acme.example")
	}
	return net.JoinHostPort(parsed.Hostname(), cmp.Or(parsed.Port(), strconv.Itoa(container.LogPort))), nil
}

func (f *guestFlags) readAuthorities() ([]*x509.Certificate, error) {
	text, err := f.s.ReadText(f.caFile, maxFile)
	if err != nil {
		return nil, err
	}
	var der []byte
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		der = append(der, block.Bytes...)
	}
	authorities, err := x509.ParseCertificates(der)
	if err != nil || len(authorities) == 0 {
		return nil, cli.Usagef("%s is not a PEM file of CA certificates; 'claviger certificate bundle --out FILE' writes one", f.caFile)
	}
	return authorities, nil
}

func (f *guestFlags) addRemedy(err error) error {
	switch {
	case errors.Is(err, logapi.ErrExpired):
		return fmt.Errorf("%w\nThe guest cannot reach the cluster, or its build was revoked. To read its logs anyway, pass --%s", err, allowExpiredFlag)
	case errors.Is(err, logapi.ErrUnreachable) && f.development:
		return fmt.Errorf("%w\nCheck that 'claviger guest up' is running, and that the guest has booted", err)
	case errors.Is(err, logapi.ErrUnreachable):
		return fmt.Errorf("%w\nThe Compose file must have x-claviger.log_readers, and firewalls must allow the port. "+
			"The guest answers once it has opened its disk and has a certificate; until then, read its serial console", err)
	}
	return err
}
