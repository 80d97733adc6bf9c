package clusterspec

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/paste"
)

// Attachments returns the files that a machine's configuration refers to: PEM files and offline collateral. A PEM file
// in the machine's own folder takes precedence over the one in dir.
func Attachments(s *cli.Streams, dir, machine string, configuration []byte) (stage manageapi.Stage, err error) {
	var c Settings
	if err := decodeYAML(configuration, &c); err != nil {
		return stage, err
	}

	public := sectionOf(c, "public")
	collateral := sectionOf(c, "collateral")
	// configured maps each file name that a machine accepts to the name that the settings give for that file.
	configured := map[string]any{
		manageapi.PublicCertFile: public["certificate"],
		manageapi.PublicKeyFile:  public["key"],
		manageapi.PCCSCAFile:     collateral["ca_file"],
	}
	if strings.Contains(fmt.Sprint(c["store"]), manageapi.StoreCAFile) {
		configured[manageapi.StoreCAFile] = manageapi.StoreCAFile
	}

	stage.Files = map[string][]byte{}
	for name, value := range configured {
		if value == nil || value == "" {
			continue
		}
		if value != name {
			return stage, cli.Usagef("the settings name the file %q, but a machine accepts it only as %s. Write that name, and copy or link the file to %s",
				value, name, filepath.Join(dir, name))
		}
		stage.Files[name], err = s.ReadText(attachmentPath(dir, machine, name), manageapi.MaxStagedFile)
		if errors.Is(err, fs.ErrNotExist) && name == manageapi.PublicKeyFile {
			return stage, fmt.Errorf("%w\nThe settings name this key, and git ignores it. Copy it from the operator who has it", err)
		}
		if err != nil {
			return stage, err
		}
	}

	if err := checkPEMFiles(stage.Files); err != nil {
		return stage, cli.Usagef("the files for %s in %s: %w", machine, dir, err)
	}

	var typed struct{ Collateral struct{ Offline bool } }
	if decodeYAML(configuration, &typed) == nil && typed.Collateral.Offline {
		stage.Collateral, err = readBundles(filepath.Join(dir, manageapi.CollateralDir))
	}
	return stage, err
}

// attachmentPath returns the path of a PEM file in the machine's own folder if it exists there, and otherwise its path in dir.
func attachmentPath(dir, machine, name string) string {
	path := filepath.Join(dir, machine, name)
	if _, err := os.Lstat(path); err != nil {
		return filepath.Join(dir, name)
	}
	return path
}

// checkPEMFiles makes the checks that a machine makes when it receives these files.
func checkPEMFiles(files map[string][]byte) error {
	for _, name := range []string{manageapi.PCCSCAFile, manageapi.StoreCAFile} {
		if raw, isUsed := files[name]; isUsed {
			if _, err := paste.Authorities(raw); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	if chain, isUsed := files[manageapi.PublicCertFile]; isUsed {
		if _, err := tls.X509KeyPair(chain, files[manageapi.PublicKeyFile]); err != nil {
			return fmt.Errorf("%s and %s: %w", manageapi.PublicCertFile, manageapi.PublicKeyFile, err)
		}
	}
	return nil
}

// readBundles reads the collateral bundles that 'claviger collateral fetch' has written to dir. It does not verify
// them, because the machines do.
func readBundles(dir string) (bundles []manageapi.Bundle, err error) {
	names, _ := fs.Glob(os.DirFS(dir), "*.json")
	if len(names) == 0 {
		return nil, cli.Usagef("collateral.offline is set, but %s has no collateral. Fill it with 'claviger collateral fetch --collateral-dir'", dir)
	}
	for _, name := range names {
		var b manageapi.Bundle
		var issuerErr error
		// Intel has two PCK CAs. If the bundle's file name contains one of them, send that CA's certificate along.
		for _, ca := range []string{"platform", "processor"} {
			if strings.Contains(name, "-"+ca) {
				b.Issuer, issuerErr = durable.Read(filepath.Join(dir, "pck-"+ca+".pem"), manageapi.MaxStagedFile)
			}
		}
		b.Bundle, err = durable.Read(filepath.Join(dir, name), manageapi.MaxMessage)
		if err != nil || issuerErr != nil {
			return nil, errors.Join(err, issuerErr)
		}
		bundles = append(bundles, b)
	}
	return bundles, nil
}
