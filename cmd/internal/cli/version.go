package cli

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"runtime"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/internal/buildinfo"
)

// Build describes a binary's version and the source that it was built from.
type Build struct {
	Release  string `json:"release"` // as in the change log: 0.6.0, or 0.7.0-dev between releases
	Version  string `json:"version"` // the module version, as the go command reports it
	Revision string `json:"revision,omitempty"`
	Modified bool   `json:"modified,omitempty"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
	SHA256   string `json:"sha256,omitempty"`       // of the binary's file, as in the SHA256SUMS of a release
	NoSHA256 string `json:"sha256_error,omitempty"` // why SHA256 is empty
}

// ReadBuild returns the build information of this binary, including the hash of its file.
func ReadBuild() Build {
	o := buildinfo.Read()
	b := Build{
		Release:  buildinfo.Release,
		Version:  o.Version,
		Revision: o.Revision,
		Modified: o.Modified,
		Go:       runtime.Version(),
		Platform: runtime.GOOS + "/" + runtime.GOARCH,
	}
	sum, err := ownHash()
	if err != nil {
		b.NoSHA256 = err.Error()
	}
	b.SHA256 = sum
	return b
}

// ownHash returns the SHA-256 of this binary. It reads the file only once, because it does not change while the process runs.
var ownHash = sync.OnceValues(func() (string, error) { return hashOf(openSelf) })

func hashOf(open func() (io.ReadCloser, error)) (string, error) {
	f, err := open()
	if err != nil {
		return "", err
	}
	defer f.Close()
	h := sha256.New()
	if _, err := io.Copy(h, f); err != nil {
		return "", err
	}
	return hex.EncodeToString(h.Sum(nil)), nil
}

// Write prints b as text, beginning with the name of the binary.
func (b Build) Write(w io.Writer, name string) {
	fmt.Fprintf(w, "%s %s (%s, %s)\n", name, b.Release, b.Go, b.Platform)
	if strings.HasPrefix(b.Version, "v") { // omit "(devel)"
		fmt.Fprintf(w, "module %s\n", b.Version)
	}
	if b.Revision != "" {
		fmt.Fprintf(w, "revision %s, modified %t\n", b.Revision, b.Modified)
	}
	if b.SHA256 != "" {
		fmt.Fprintf(w, "sha256 %s\n", b.SHA256)
	} else {
		fmt.Fprintf(w, "sha256 unknown: %s\n", b.NoSHA256)
	}
}

// addVersionSupport adds the flag --version to every command. Only the help of the root command mentions it.
//
// The version is printed by the help function, because cobra could print it in our format only through text/template. That
// package looks up methods by name, so the linker would have to keep every exported method in every daemon.
func addVersionSupport(root *cobra.Command, asJSON bool) {
	addVersionFlag(root)
	help := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		switch {
		case !asksForVersion(cmd):
			help(cmd, args)
		case asJSON:
			_ = writeJSON(cmd.OutOrStdout(), ReadBuild()) // Run reports a failed write
		default:
			ReadBuild().Write(cmd.OutOrStdout(), root.Name())
		}
	})
}

func addVersionFlag(cmd *cobra.Command) {
	// Cobra defines the flag only for a command that has a version. Clear the version afterwards, or cobra would print it.
	cmd.Version = buildinfo.Release
	cmd.InitDefaultVersionFlag()
	cmd.Version = ""
	flag := cmd.Flags().Lookup("version")
	flag.Hidden = cmd.HasParent()
	check := cmd.Args // set by addStrictChecks
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		switch {
		case asksForVersion(cmd):
			return pflag.ErrHelp // makes cobra call the help function
		case flag.Changed && asksForWork(cmd):
			return versionWithArguments(cmd)
		}
		return check(cmd, args)
	}
	for _, sub := range cmd.Commands() {
		addVersionFlag(sub)
	}
}

// asksForVersion reports whether the command line asks only for the version. It reports false if the user evidently meant
// to run the command, so that 'key disable POLICY --version 1' fails instead of succeeding without doing anything.
func asksForVersion(cmd *cobra.Command) bool {
	version, _ := cmd.Flags().GetBool("version") // cobra's own commands lack the flag
	help, _ := cmd.Flags().GetBool("help")
	return version && !help && !asksForWork(cmd)
}

// asksForWork reports whether the user evidently meant to run the command. That is the case if the command line has arguments,
// or if a subcommand has flags other than --version, --json, --cluster and --sim. Wrapper scripts add --cluster and --sim to
// every call.
func asksForWork(cmd *cobra.Command) bool {
	asks := cmd.Flags().NArg() > 0
	cmd.Flags().Visit(func(f *pflag.Flag) {
		isGeneral := f.Name == "version" || f.Name == "json" || f.Name == "cluster" || f.Name == "sim"
		if cmd.HasParent() && !isGeneral {
			asks = true
		}
	})
	return asks
}

func versionWithArguments(cmd *cobra.Command) error {
	advice := ""
	if cmd.Flags().Lookup("key-version") != nil {
		advice = "; select a key version with --key-version"
	}
	return Usagef("--version prints the program's version, and takes no arguments or other flags%s", advice)
}
