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
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
)

// maxSets bounds how many files of a directory are looked at; package pcs keeps at most 512.
const maxSets = 1024

// setsIn lists the sets that lie in a directory, by the names of their files, sorted.
func setsIn(dir string) ([]pcs.Request, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, cli.Usagef("%s does not exist; 'claviger collateral fetch --dir' or 'import' makes it", dir)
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

// parseSetName is the inverse of pcs.Request.String, with the suffix of a file.
func parseSetName(file string) (pcs.Request, bool) {
	name, isJSON := strings.CutSuffix(file, ".json")
	part := strings.Split(name, "-")
	if !isJSON || len(part) < 3 || len(part) > 4 || len(part[1]) != 12 {
		return pcs.Request{}, false
	}
	r := pcs.Request{TEE: attest.TEE(part[0]), CA: part[2]}
	if _, err := hex.Decode(r.FMSPC[:], []byte(part[1])); err != nil {
		return pcs.Request{}, false
	}
	if len(part) == 4 {
		number, isNumber := strings.CutPrefix(part[3], "e")
		if n, err := strconv.Atoi(number); isNumber && err == nil {
			r.Evaluation = n
		} else {
			r.Update = pcs.Update(part[3])
		}
	}
	// Names that mean the same in another spelling are not ours.
	return r, r.String() == name && r.Check() == nil
}

func collateralExportCommand(s *cli.Streams) *cobra.Command {
	var set setFlags
	var t TrustFlags
	var dir, out string
	cmd := &cobra.Command{
		Use: "export", Short: "Export a collateral set from a directory as a bundle",
		Long: `Verifies a collateral set in a directory kept by 'collateral fetch' or a node, and writes it as a single-file bundle for
an offline site. The PCK CA chain is written next to it. Expired collateral is not exported.

If the directory has only one set, you need not select it. 'quote verify --bundle' needs only the bundle, because a
quote contains the chain. 'collateral import' also needs the chain or a quote.`,
		Example: "  claviger collateral export --dir collateral --tee tdx --fmspc 50806f000000 --out usb/bundle.json\n  claviger collateral export --dir collateral --quote quote.bin --out bundle.json",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if dir == "" || out == "" {
				return cli.Usagef("--dir and --out are required: the source directory and the file to write")
			}
			trust, err := t.Open(s)
			if err != nil {
				return err
			}
			return Reasoned(export(s, trust, dir, out, set))
		},
	}
	set.register(cmd)
	t.Register(cmd.Flags())
	cmd.Flags().StringVar(&dir, "dir", "", "`directory` to take the set from")
	cmd.Flags().StringVar(&out, "out", "", "`file` to write the bundle to")
	return cmd
}

func export(s *cli.Streams, t *Trust, dir, out string, which setFlags) error {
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
	report := t.report(set)
	if report.Bundle, report.PCKIssuer, err = writeSet(set, out); err != nil {
		return err
	}
	return s.Print(report, func(w io.Writer) { report.write(w) })
}

// chooseSet returns the set that the flags name, or the only one there is.
func chooseSet(s *cli.Streams, dir string, which setFlags) (pcs.Request, error) {
	if which.named() {
		return which.request(s)
	}
	list, err := setsIn(dir)
	if err != nil {
		return pcs.Request{}, err
	}
	switch len(list) {
	case 0:
		return pcs.Request{}, cli.Usagef("%s holds no collateral; fetch or import some first", dir)
	case 1:
		return list[0], nil
	}
	return pcs.Request{}, cli.Usagef("%s holds %d sets: specify one with --quote, or --tee and --fmspc; 'claviger collateral show --dir' lists them", dir, len(list))
}

type importFlags struct {
	trust             TrustFlags
	choice            ChoiceFlags
	files             Files // its quote is only where the chain of the PCK CA comes from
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
or ` + issuerName("processor") + ` next to the bundle, or --dir.`,
		Example: `  claviger collateral import --dir collateral --bundle usb/bundle.json
  claviger collateral import --dir collateral --bundle usb/bundle.json --quote quote.bin
  claviger collateral import --dir collateral --base parts --tcb-info tcb.json --qe-identity qe.json --pck-crl pck.der \
    --root-crl root.der --tcb-chain chain.pem --quote quote.bin
  claviger collateral import --dir collateral --amd-crl Genoa.crl`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return Reasoned(f.run(s)) },
	}
	flags := cmd.Flags()
	f.trust.Register(flags)
	f.choice.register(cmd)
	f.files.RegisterCollateral(flags)
	flags.StringVar(&f.dir, "dir", "", "`directory` to keep the set in; made if it does not exist")
	flags.StringVar(&f.bundle, "bundle", "", "`file` that was exported")
	flags.StringVar(&f.issuer, "pck-issuer", "", "PEM `file` with the chain of the PCK CA")
	flags.StringVar(&f.files.Quote, "quote", "", "`file` with a raw quote: take the chain of the PCK CA from it")
	flags.StringVar(&f.base, "base", "", "`directory` against which relative paths other than --dir are resolved")
	return cmd
}

func (f *importFlags) run(s *cli.Streams) error {
	parts := f.files
	parts.Quote = ""
	switch {
	case f.dir == "" || (f.bundle == "") == (parts == Files{}):
		return cli.Usagef("specify --dir, and either --bundle or the five parts of the collateral")
	case f.issuer != "" && f.files.Quote != "":
		return cli.Usagef("--pck-issuer and --quote cannot be combined")
	}
	t, err := f.trust.Open(s)
	if err != nil {
		return err
	}
	raw, err := f.read(s)
	if err != nil {
		return err
	}
	if c, err := attest.ParseCollateral(raw); err == nil && len(c.AMDCRL) > 0 && len(c.TCBInfo) == 0 && (f.issuer != "" || f.choice != ChoiceFlags{}) {
		return cli.Usagef("--pck-issuer, --update and --evaluation have no effect for AMD's list")
	}
	issuers, err := f.issuers(s)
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
	set, err := importWith(d, raw, issuers)
	if err != nil {
		return err
	}
	report := t.report(set)
	report.keptIn(f.dir, set)
	return s.Print(report, func(w io.Writer) { report.write(w) })
}

// read returns the bundle, or makes one of the parts.
func (f *importFlags) read(s *cli.Streams) ([]byte, error) {
	if f.bundle != "" {
		c, err := files.Read(s, cli.Below(f.base, f.bundle), files.Bundle)
		if err != nil {
			return nil, err
		}
		return c.Marshal()
	}
	parts := f.files
	parts.Quote = "-" // not one of them
	if err := parts.Missing(FlagName); err != nil {
		return nil, err
	}
	c, err := parts.Collateral(s, f.base)
	if err != nil {
		return nil, err
	}
	return c.Marshal()
}

// issuers returns the chains to try, in the order of the help; a nil one stands for those in the directory.
func (f *importFlags) issuers(s *cli.Streams) ([][]byte, error) {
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

// importWith imports with the first chain that verifies.
func importWith(d *pcs.Directory, raw []byte, issuers [][]byte) (*pcs.Set, error) {
	var first error
	for _, issuer := range issuers {
		set, err := d.Import(raw, issuer)
		if err == nil {
			return set, nil
		}
		// What a later chain says matters only if it gets further: the directory may have none at all.
		if first == nil || (errors.Is(first, pcs.ErrVerify) && !errors.Is(err, pcs.ErrVerify) && !errors.Is(err, pcs.ErrNoIssuer)) {
			first = err
		}
	}
	return nil, first
}
