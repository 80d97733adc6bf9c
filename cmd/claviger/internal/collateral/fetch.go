package collateral

import (
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/paste"
	"github.com/claviger/claviger/internal/platform"
)

type fetchFlags struct {
	set            setFlags
	trust          verification.TrustFlags
	url            string
	rootCRLURL     string
	amdURL         string
	plainHTTP      bool
	keyFile        string
	caFile         string
	timeout        time.Duration
	attemptTimeout time.Duration
	attempts       int
	dir, out       string
}

func collateralFetchCommand(s *cli.Streams) *cobra.Command {
	var f fetchFlags
	cmd := &cobra.Command{
		Use: "fetch", Short: "Fetch the collateral of a platform from Intel, a PCCS or AMD, and verify it",
		Long: `Fetches the TCB info, QE identity and both revocation lists, and verifies them against Intel's pinned root key.
It saves them as a single-file bundle, with the PCK CA chain in ` + issuerName("platform") + ` or ` + issuerName("processor") + ` next to it.

The bundle is saved in --collateral-dir (default the current directory) as <tee>-<fmspc>-<ca>.json, the layout that nodes use.
Collateral older than the stored set is refused. --out writes a copy; without --collateral-dir, nothing else is stored or compared.

For AMD, the collateral is the product's revocation list: use --tee snp with --ca Milan, Genoa (also Bergamo and Siena)
or Turin.

The service is not trusted and can only withhold collateral. Exit code 1 means that nothing was written. With --json,
the field "reason" identifies the cause.`,
		Example: `  claviger collateral fetch --quote quote.bin --collateral-dir collateral
  claviger collateral fetch --tee tdx --fmspc 50806f000000 --url https://pccs.example:8081 --ca-file pccs.pem --out bundle.json
  claviger collateral fetch --tee sgx --fmspc 00606a000000 --update early --api-key-file key.txt
  claviger collateral fetch --tee snp --ca Genoa --collateral-dir collateral`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return verification.Reasoned(f.run(cmd, s)) },
	}
	flags := cmd.Flags()
	f.set.registerFlags(cmd)
	f.trust.Register(flags)
	flags.StringVar(&f.url, "url", "", "base `URL` of a PCCS or another service with Intel's API; default Intel's own")
	flags.StringVar(&f.rootCRLURL, "root-crl-url", "", "`URL` of the root's revocation list; default Intel's, or what a PCCS has")
	flags.StringVar(&f.amdURL, "amd-url", "", "base `URL` in place of AMD's service")
	flags.BoolVar(&f.plainHTTP, "plain-http-unsafe", false,
		"allow http:// to other machines, although an attacker could then observe, block or replay responses")
	flags.StringVar(&f.keyFile, "api-key-file", "", "`file` with the subscription key of the service")
	flags.StringVar(&f.caFile, "ca-file", "", "`file` with the certificate of the service or of its CA, such as a self-signed PCCS certificate")
	flags.DurationVar(&f.timeout, "timeout", pcs.DefaultTimeout, "total timeout, including retries")
	flags.DurationVar(&f.attemptTimeout, "attempt-timeout", pcs.DefaultAttemptTimeout, "timeout for a single request")
	flags.IntVar(&f.attempts, "attempts", pcs.DefaultAttempts, "maximum number of attempts for each request after temporary failures")
	flags.StringVar(&f.dir, "collateral-dir", "", "`directory` to keep the set in; made if it does not exist")
	cli.Renamed(flags, "dir", "collateral-dir")
	flags.StringVar(&f.out, "out", "", "write the bundle to this `file`, and the chain of the PCK CA next to it")
	cli.Renamed(flags, "pccs", "url")
	return cmd
}

func (f *fetchFlags) run(cmd *cobra.Command, s *cli.Streams) error {
	if f.timeout <= 0 || f.attemptTimeout <= 0 || f.attempts <= 0 {
		return cli.Usagef("--timeout, --attempt-timeout and --attempts must be above zero")
	}
	r, err := f.set.buildRequest(s)
	if err != nil {
		return err
	}
	if r.TEE == attest.SNP {
		err = cli.Unused(cmd, "for AMD machines: their list comes from AMD's service, or from --amd-url", "url", "root-crl-url", "api-key-file")
	} else {
		err = cli.Unused(cmd, "for Intel machines: specify a PCCS with --url", "amd-url")
	}
	if err != nil {
		return err
	}

	t, err := f.trust.Open(s)
	if err != nil {
		return err
	}
	client, err := f.newClient(s, t)
	if err != nil {
		return err
	}
	d, err := f.openDirectory(t)
	if err != nil {
		return err
	}

	set, err := client.Fetch(cmd.Context(), r)
	if err != nil {
		return mentionStoredSet(err, d, r)
	}
	report := describeSet(t, set)
	if d != nil {
		if err := d.Save(set); err != nil {
			return mentionStoredSet(err, d, r)
		}
		report.setStoredPaths(f.dir, set)
	}
	if f.out != "" {
		report.Bundle, report.PCKIssuer, err = writeSet(set, f.out)
		if err != nil {
			return err
		}
	}
	return s.Print(report, func(w io.Writer) { report.writeText(w) })
}

func (f *fetchFlags) newClient(s *cli.Streams, t *verification.Trust) (*pcs.Client, error) {
	config := pcs.Config{
		Verifier:       t.Verifier,
		RootCRLURL:     f.rootCRLURL,
		Timeout:        f.timeout,
		AttemptTimeout: f.attemptTimeout,
		Attempts:       f.attempts,
		Clock:          t.Now,
		Logger:         cli.Logger(s, false),
	}
	if f.keyFile != "" {
		raw, err := s.ReadText(f.keyFile, verification.MaxKeyFile)
		if err != nil {
			return nil, err
		}
		config.APIKey, err = pcs.NewAPIKey(strings.TrimSpace(string(raw)))
		if err != nil {
			return nil, &cli.UsageError{Err: err}
		}
	}
	services := platform.Collateral{
		URL:             f.url,
		AMDURL:          f.amdURL,
		PlainHTTPUnsafe: f.plainHTTP,
		Names:           platform.SettingNames{URL: "--url", AMDURL: "--amd-url", CA: "--ca-file " + f.caFile},
	}
	if f.rootCRLURL != "" {
		services.Names.URL = "--url or --root-crl-url"
	}
	if f.caFile != "" {
		raw, err := s.ReadFile(f.caFile, paste.MaxFile)
		if err != nil {
			return nil, err
		}
		if len(raw) == 0 {
			return nil, cli.Usagef("--ca-file %s: the file is empty", f.caFile)
		}
		services.CA = string(raw)
	}
	client, err := services.NewClient(config)
	if err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	return client, nil
}

// openDirectory opens the directory in which to store the set, and creates it if needed. It returns nil if the user gave
// --out without --collateral-dir.
func (f *fetchFlags) openDirectory(t *verification.Trust) (*pcs.Directory, error) {
	if f.dir == "" && f.out != "" {
		return nil, nil
	}
	if f.dir == "" {
		f.dir = "."
	}
	if err := durable.MkdirAll(f.dir, 0o755); err != nil {
		return nil, err
	}
	return t.Directory(f.dir, f.set.choice)
}
