package main

import (
	"archive/tar"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"go/version"
	"io"
	"os"
	"strings"
)

// readLicenceFolder reads the folder "licenses" of an archive. The package's documentation has its format.
func readLicenceFolder(archive string) (found []component, err error) {
	files, err := extractFolder(archive, "licenses/")
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(files["components"]) {
		fields := strings.Fields(line)
		if len(fields) != 4 {
			return nil, fmt.Errorf("licenses/components: the line %q does not have four fields", line)
		}
		c := component{name: fields[0], version: fields[1], id: fields[2], source: fields[3], shipped: true}
		if files[c.name] == "" {
			return nil, fmt.Errorf("licenses/%s is missing", c.name)
		}
		c.licences = []licence{{file: c.name, text: files[c.name]}}
		found = append(found, c)
	}
	if len(found) == 0 {
		return nil, errors.New("licenses/components is missing or empty")
	}
	return found, nil
}

func extractFolder(archive, folder string) (map[string]string, error) {
	file, err := os.Open(archive)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	unzipped, err := gzip.NewReader(file)
	if err != nil {
		return nil, err
	}
	files := map[string]string{}
	entries := tar.NewReader(unzipped)
	for {
		header, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return files, nil
		}
		if err != nil {
			return nil, err
		}
		if name, ok := strings.CutPrefix(header.Name, folder); ok {
			content, err := io.ReadAll(entries)
			if err != nil {
				return nil, err
			}
			files[name] = string(content)
		}
	}
}

// readPackageLock lists the packages that npm installs together with ours.
func readPackageLock(path string) (found []component, err error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var lock struct {
		Packages map[string]struct {
			Version string
			License string
			Dev     bool
		}
	}
	if err := json.Unmarshal(content, &lock); err != nil {
		return nil, err
	}
	for folder, p := range lock.Packages {
		if folder == "" || p.Dev {
			continue
		}
		parts := strings.Split(folder, "node_modules/")
		name := parts[len(parts)-1]
		found = append(found, component{
			name:     name,
			version:  p.Version,
			id:       "pkg:npm/" + strings.ReplaceAll(name, "@", "%40") + "@" + p.Version,
			source:   "https://www.npmjs.com/package/" + name + "/v/" + p.Version,
			declared: p.License,
		})
	}
	return found, nil
}

// readEGoToolchain reads a file with the versions of EGo and of its Go. They are those of the package that builds
// enclaves, and independent of the version of EGo's module in go.mod.
func readEGoToolchain(path string) ([]component, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	fields := strings.Fields(string(content))
	if len(fields) != 2 || !strings.HasPrefix(fields[0], "v") || !version.IsValid(fields[1]) {
		return nil, errors.New("want EGo's release tag, and then the Go that 'ego-go version' names")
	}
	c := goComponent(fields[1])
	c.remark = "The Go with which EGo " + fields[0] + " compiles SGX enclaves."
	return []component{c}, nil
}
