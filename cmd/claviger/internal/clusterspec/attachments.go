package clusterspec

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/durable"
)

// Attachments returns what a machine's configuration refers to: PEM files and offline collateral. A PEM file in the machine's own
// folder takes precedence over the one in dir.
func Attachments(s *cli.Streams, dir, machine string, configuration []byte) (stage manageapi.Stage, err error) {
	var c Settings
	if err := decode(configuration, &c); err != nil {
		return stage, err
	}
	public, collateral := section(c, "public"), section(c, "collateral")
	named := map[string]any{manageapi.PublicCertFile: public["certificate"], manageapi.PublicKeyFile: public["key"], manageapi.PCCSCAFile: collateral["ca_file"]}
	if strings.Contains(fmt.Sprint(c["store"]), manageapi.StoreCAFile) {
		named[manageapi.StoreCAFile] = manageapi.StoreCAFile
	}
	stage.Files = map[string][]byte{}
	for name, value := range named {
		if value == nil || value == "" {
			continue
		}
		if value != name {
			return stage, cli.Usagef("the settings name the file %q, but a machine accepts it only as %s. Write that name, and copy or link the file to %s", value, name, filepath.Join(dir, name))
		}
		path := filepath.Join(dir, machine, name)
		if _, err := os.Lstat(path); err != nil {
			path = filepath.Join(dir, name)
		}
		if stage.Files[name], err = s.ReadText(path, manageapi.MaxStagedFile); err != nil {
			return stage, err
		}
	}
	var typed struct{ Collateral struct{ Offline bool } }
	if decode(configuration, &typed) == nil && typed.Collateral.Offline {
		stage.Collateral, err = readBundles(filepath.Join(dir, manageapi.CollateralDir))
	}
	return stage, err
}

// readBundles reads a folder of 'claviger collateral fetch'. The machines verify its content.
func readBundles(dir string) (bundles []manageapi.Bundle, err error) {
	names, _ := fs.Glob(os.DirFS(dir), "*.json")
	if len(names) == 0 {
		return nil, cli.Usagef("collateral.offline is set, but %s has no collateral. Fill it with 'claviger collateral fetch --dir'", dir)
	}
	for _, name := range names {
		var b manageapi.Bundle
		var noIssuer error
		for _, ca := range []string{"platform", "processor"} {
			if strings.Contains(name, "-"+ca) {
				b.Issuer, noIssuer = durable.Read(filepath.Join(dir, "pck-"+ca+".pem"), manageapi.MaxStagedFile)
			}
		}
		if b.Bundle, err = durable.Read(filepath.Join(dir, name), manageapi.MaxMessage); err != nil || noIssuer != nil {
			return nil, errors.Join(err, noIssuer)
		}
		bundles = append(bundles, b)
	}
	return bundles, nil
}
