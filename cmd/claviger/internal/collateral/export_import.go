package collateral

import (
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
)

// maxSets limits how many collateral sets of a directory are listed. Package pcs stores at most 512.
const maxSets = 1024

// listSets returns the collateral sets in a directory, sorted by name. It looks only at the file names.
func listSets(dir string) ([]pcs.Request, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, cli.Usagef("%s does not exist; 'claviger collateral fetch --collateral-dir' or 'import' makes it", dir)
	}
	if err != nil {
		return nil, err
	}
	var list []pcs.Request
	for _, e := range entries {
		if r, ok := parseSetName(e.Name()); ok && len(list) < maxSets {
			list = append(list, r)
		}
	}
	slices.SortFunc(list, func(a, b pcs.Request) int { return strings.Compare(a.String(), b.String()) })
	return list, nil
}

// parseSetName parses a file name of the form <tee>-<fmspc>-<ca>[-<update>|-e<evaluation>].json. Apart from the suffix, it
// is the inverse of pcs.Request.String.
func parseSetName(file string) (pcs.Request, bool) {
	name, isJSON := strings.CutSuffix(file, ".json")
	part := strings.Split(name, "-")
	if !isJSON || len(part) < 3 || len(part) > 4 || len(part[1]) != fmspcDigits {
		return pcs.Request{}, false
	}
	r := pcs.Request{TEE: attest.TEE(part[0]), CA: part[2]}
	if _, err := hex.Decode(r.FMSPC[:], []byte(part[1])); err != nil {
		return pcs.Request{}, false
	}
	if len(part) == 4 {
		number, hasPrefixE := strings.CutPrefix(part[3], "e")
		if n, err := strconv.Atoi(number); hasPrefixE && err == nil {
			r.Evaluation = n
		} else {
			r.Update = pcs.Update(part[3])
		}
	}
	// Accept only the canonical spelling, because package pcs writes no other.
	return r, r.String() == name && r.Check() == nil
}

func collateralExportCommand(s *cli.Streams) *cobra.Command {
	var set setFlags
	var t verification.TrustFlags
	var dir, out string
	cmd := &cobra.Command{
		Use: "export", Short: "Export a collateral set from a directory as a bundle",
		Long: `Verifies a collateral set in a directory kept by 'collateral fetch' or a node, and writes it as a single-file bundle for
an offline site. The PCK CA chain is written next to it. Expired collateral is not exported.

If the directory has only one set, you need not select it. 'quote verify --bundle' needs only the bundle, because a
quote contains the chain. 'collateral import' also needs the chain or a quote.`,
		Example: "  claviger collateral export --collateral-dir collateral --tee tdx --fmspc 50806f000000 --out usb/bundle.json\n  claviger collateral export --collateral-dir collateral --quote quote.bin --out bundle.json",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if dir == "" || out == "" {
				return cli.Usagef("--collateral-dir and --out are required: the source directory and the file to write")
			}
			trust, err := t.Open(s)
			if err != nil {
				return err
			}
			return verification.Reasoned(exportSet(s, trust, dir, out, set))
		},
	}
	set.registerFlags(cmd)
	t.Register(cmd.Flags())
	cmd.Flags().StringVar(&dir, "collateral-dir", "", "`directory` to take the set from")
	cli.Renamed(cmd.Flags(), "dir", "collateral-dir")
	cmd.Flags().StringVar(&out, "out", "", "`file` to write the bundle to")
	return cmd
}

func exportSet(s *cli.Streams, t *verification.Trust, dir, out string, which setFlags) error {
	r, err := chooseSet(s, dir, which)
	if err != nil {
		return err
	}
	d, err := t.Directory(dir, which.choice)
	if err != nil {
		return err
	}
	set, err := d.Load(r)
	if err != nil {
		return err
	}
	report := describeSet(t, set)
	report.Bundle, report.PCKIssuer, err = writeSet(set, out)
	if err != nil {
		return err
	}
	return s.Print(report, func(w io.Writer) { report.writeText(w) })
}

// chooseSet returns the set that the flags select. If they select none, the directory must hold exactly one set.
func chooseSet(s *cli.Streams, dir string, which setFlags) (pcs.Request, error) {
	if which.selectsSet() {
		return which.buildRequest(s)
	}
	list, err := listSets(dir)
	if err != nil {
		return pcs.Request{}, err
	}
	switch len(list) {
	case 0:
		return pcs.Request{}, cli.Usagef("%s holds no collateral; fetch or import some first", dir)
	case 1:
		return list[0], nil
	}
	return pcs.Request{}, cli.Usagef(
		"%s holds %d sets: specify one with --quote, or --tee and --fmspc; 'claviger collateral show --collateral-dir' lists them", dir, len(list))
}

type importFlags struct {
	trust             verification.TrustFlags
	choice            verification.ChoiceFlags
	files             verification.Files // files.Quote serves only as a source of the PCK CA chain
	dir, bundle, base string
	issuer            string
}

func collateralImportCommand(s *cli.Streams) *cobra.Command {
	var f importFlags
	cmd := &cobra.Command{
		Use: "import", Short: "Verify a collateral bundle and import it at an offline site",
		Long: `Verifies collateral under the root of trust and stores it in a directory, for nodes ('collateral: {dir: …, offline:
true}') and 'quote verify --collateral-dir'. Collateral that is forged, expired or older than the stored set is refused
without any change. The input is a bundle or its five separate parts. For AMD it is one revocation list, and no chain is
needed.

The PCK CA chain, which is verified too, comes from the first of: --pck-issuer, --quote, ` + issuerName("platform") + `
or ` + issuerName("processor") + ` next to the bundle, or --collateral-dir.`,
		Example: `  claviger collateral import --collateral-dir collateral --bundle usb/bundle.json
  claviger collateral import --collateral-dir collateral --bundle usb/bundle.json --quote quote.bin
  claviger collateral import --collateral-dir collateral --base parts --tcb-info tcb.json --qe-identity qe.json --pck-crl pck.der \
    --root-crl root.der --tcb-chain chain.pem --quote quote.bin
  claviger collateral import --collateral-dir collateral --amd-crl Genoa.crl`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return verification.Reasoned(f.run(s)) },
	}
	flags := cmd.Flags()
	f.trust.Register(flags)
	f.choice.Register(cmd)
	f.files.RegisterCollateral(flags)
	flags.StringVar(&f.dir, "collateral-dir", "", "`directory` to keep the set in; made if it does not exist")
	cli.Renamed(flags, "dir", "collateral-dir")
	flags.StringVar(&f.bundle, "bundle", "", "`file` that was exported")
	flags.StringVar(&f.issuer, "pck-issuer", "", "PEM `file` with the chain of the PCK CA")
	flags.StringVar(&f.files.Quote, "quote", "", "`file` with a raw quote: take the chain of the PCK CA from it")
	flags.StringVar(&f.base, "base", "", "`directory` against which relative paths other than --collateral-dir are resolved")
	return cmd
}

func (f *importFlags) run(s *cli.Streams) error {
	parts := f.files
	parts.Quote = ""
	hasBundle := f.bundle != ""
	hasParts := parts != verification.Files{}
	switch {
	case f.dir == "" || hasBundle == hasParts: // equal means both or neither
		return cli.Usagef("specify --collateral-dir, and either --bundle or the five parts of the collateral")
	case f.issuer != "" && f.files.Quote != "":
		return cli.Usagef("--pck-issuer and --quote cannot be combined")
	}

	t, err := f.trust.Open(s)
	if err != nil {
		return err
	}
	raw, err := f.readBundle(s)
	if err != nil {
		return err
	}
	hasIntelFlags := f.issuer != "" || f.choice != verification.ChoiceFlags{}
	if isAMDBundle(raw) && hasIntelFlags {
		return cli.Usagef("--pck-issuer, --update and --evaluation have no effect for AMD's list")
	}
	issuers, err := f.candidateIssuers(s)
	if err != nil {
		return err
	}

	if err := durable.MkdirAll(f.dir, 0o755); err != nil {
		return err
	}
	d, err := t.Directory(f.dir, f.choice)
	if err != nil {
		return err
	}
	set, err := importWithAnyIssuer(d, raw, issuers)
	if err != nil {
		return err
	}
	report := describeSet(t, set)
	report.setStoredPaths(f.dir, set)
	return s.Print(report, func(w io.Writer) { report.writeText(w) })
}

// isAMDBundle reports whether raw is a valid bundle that holds AMD's revocation list and no TCB info from Intel.
func isAMDBundle(raw []byte) bool {
	c, err := attest.ParseCollateral(raw)
	return err == nil && len(c.AMDCRL) > 0 && len(c.TCBInfo) == 0
}

// readBundle returns the encoded bundle from --bundle, or assembles one from the separate parts.
func (f *importFlags) readBundle(s *cli.Streams) ([]byte, error) {
	if f.bundle != "" {
		c, err := files.Read(s, cli.Below(f.base, f.bundle), files.Bundle)
		if err != nil {
			return nil, err
		}
		return c.Marshal()
	}
	parts := f.files
	parts.Quote = "-" // a placeholder: Missing requires a quote, but an import does not
	if err := parts.Missing(verification.FlagName); err != nil {
		return nil, err
	}
	c, err := parts.Collateral(s, f.base)
	if err != nil {
		return nil, err
	}
	return c.Marshal()
}

// candidateIssuers returns the PCK CA chains to try, in the order that the help text gives. A nil entry tells
// Directory.Import to use the chains that the directory already holds.
func (f *importFlags) candidateIssuers(s *cli.Streams) ([][]byte, error) {
	switch {
	case f.issuer != "":
		raw, err := files.Read(s, cli.Below(f.base, f.issuer), files.Chain)
		return [][]byte{raw}, err
	case f.files.Quote != "":
		raw, err := files.Read(s, cli.Below(f.base, f.files.Quote), files.Quote)
		if err != nil {
			return nil, err
		}
		q, err := attest.ParseEvidence(raw)
		if err != nil {
			return nil, err
		}
		if p, err := attest.PlatformOf(q); err == nil && p.Product != "" { // AMD's lists need no chain
			return [][]byte{nil}, nil
		}
		chain, err := attest.PCKIssuer(q)
		return [][]byte{chain}, err
	}

	// Neither flag names a chain, so look next to the bundle. files.Read reports a missing file as a usage error.
	var list [][]byte
	for _, ca := range []string{pcs.PlatformCA, pcs.ProcessorCA} {
		beside := filepath.Join(filepath.Dir(cli.Below(f.base, f.bundle)), issuerName(ca))
		raw, err := files.Read(s, beside, files.Chain)
		if _, absent := errors.AsType[*cli.UsageError](err); absent || f.bundle == "" {
			continue
		}
		if err != nil {
			return nil, err
		}
		list = append(list, raw)
	}
	return append(list, nil), nil
}

// importWithAnyIssuer imports a bundle with the first chain that verifies it. If all fail, it returns the most informative
// error.
func importWithAnyIssuer(d *pcs.Directory, raw []byte, issuers [][]byte) (*pcs.Set, error) {
	var reported error
	for _, issuer := range issuers {
		set, err := d.Import(raw, issuer)
		if err == nil {
			return set, nil
		}
		// Keep the first error, with one exception: a verification failure is replaced by the error of a later chain that got
		// past verification. ErrNoIssuer is not such an error, because it only means that the directory holds no chain.
		passedVerification := !errors.Is(err, pcs.ErrVerify) && !errors.Is(err, pcs.ErrNoIssuer)
		if reported == nil || (errors.Is(reported, pcs.ErrVerify) && passedVerification) {
			reported = err
		}
	}
	return nil, reported
}
