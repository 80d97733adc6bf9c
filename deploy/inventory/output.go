package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/claviger/claviger/internal/buildinfo"
)

// writeLicences writes the text file that accompanies a download.
func writeLicences(w io.Writer, components []component) error {
	own, err := os.ReadFile("LICENSE")
	if err != nil {
		return fmt.Errorf("run this in the repository's root: %w", err)
	}
	var text strings.Builder
	fmt.Fprintf(&text, "This file has the licence of Claviger, and then those of the code that it contains.\n\n%s", own)
	for _, c := range components {
		if !c.shipped {
			continue
		}
		fmt.Fprintf(&text, "\n%s\n%s %s\n", strings.Repeat("=", 80), c.name, c.version)
		fmt.Fprintf(&text, "Source code: %s\nContained in: %s\n", c.source, strings.Join(c.foundIn, ", "))
		if c.remark != "" {
			fmt.Fprintln(&text, c.remark)
		}
		for _, l := range c.licences {
			fmt.Fprintf(&text, "\n--- %s\n\n%s\n", l.file, strings.TrimRight(l.text, "\n"))
		}
	}
	_, err = io.WriteString(w, text.String())
	return err
}

type object = map[string]any

// writeSBOM follows https://cyclonedx.org/docs/1.6/json. It omits the optional timestamp and serial number, which would
// differ in each build.
func writeSBOM(w io.Writer, components []component) error {
	var entries []object
	var ids []string
	for _, c := range components {
		entries = append(entries, c.sbomEntry())
		ids = append(ids, c.id)
	}
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return encoder.Encode(object{
		"bomFormat":   "CycloneDX",
		"specVersion": "1.6",
		"version":     1,
		"metadata": object{"component": object{
			"type":     "application",
			"bom-ref":  "claviger",
			"name":     "claviger",
			"version":  buildinfo.Release,
			"purl":     "pkg:golang/" + ownModule + "@v" + buildinfo.Release,
			"licenses": []object{{"license": object{"id": "Apache-2.0"}}},
		}},
		"components":   entries,
		"dependencies": []object{{"ref": "claviger", "dependsOn": ids}},
	})
}

func (c component) sbomEntry() object {
	var occurrences []object
	for _, name := range c.foundIn {
		occurrences = append(occurrences, object{"location": name})
	}
	licences := []object{}
	for _, l := range c.licences {
		licences = append(licences, object{"license": object{"name": l.file, "text": object{"content": l.text}}})
	}
	entry := object{
		"type":               "library",
		"bom-ref":            c.id,
		"name":               c.name,
		"version":            c.version,
		"scope":              "optional",
		"licenses":           licences,
		"externalReferences": []object{{"type": "source-distribution", "url": c.source}},
		"evidence":           object{"occurrences": occurrences},
	}
	if c.shipped {
		entry["scope"] = "required"
	}
	if c.remark != "" {
		entry["description"] = c.remark
	}
	if strings.HasPrefix(c.id, "cpe:") {
		entry["cpe"] = c.id
	} else {
		entry["purl"] = c.id
	}
	return entry
}
