package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
)

// vectorsFolder is a release's copy of publishedVectors.
const (
	vectorsFolder    = "vectors"
	publishedVectors = "docs/reference/vectors"
)

// compareVectors wants each stored vector among the published ones, which the checkout's own tests must pass. That covers what
// the probe cannot reach through public packages: transit values, and intermediate results.
func (c *checker) compareVectors(dir string) []string {
	names, err := filepath.Glob(filepath.Join(dir, "*.json"))
	if err != nil || len(names) == 0 {
		return []string{"no vectors are stored"}
	}
	var breaks []string
	for _, name := range names {
		breaks = append(breaks, one(compareVectorFile(name, filepath.Join(c.root, publishedVectors, filepath.Base(name))))...)
	}
	return breaks
}

func compareVectorFile(stored, published string) error {
	wantInputs, wantVectors, err := readVectorFile(stored)
	if err != nil {
		return err
	}
	inputs, vectors, err := readVectorFile(published)
	if err != nil {
		return err
	}
	if !within(wantInputs, inputs) {
		return fmt.Errorf("%s: the members that its vectors share have changed", filepath.Base(stored))
	}
	for i, want := range wantVectors {
		if !slices.ContainsFunc(vectors, func(got object) bool { return reflect.DeepEqual(got, want) }) {
			return fmt.Errorf("%s: vector %d has changed, or is gone", filepath.Base(stored), i)
		}
	}
	return nil
}

// readVectorFile returns a file's vectors, and its other members. It leaves out the texts for people.
func readVectorFile(name string) (inputs object, vectors []object, _ error) {
	raw, err := os.ReadFile(name)
	if err != nil {
		return nil, nil, err
	}
	if err := json.Unmarshal(raw, &inputs); err != nil {
		return nil, nil, fmt.Errorf("%s: %w", name, err)
	}
	if err := json.Unmarshal(asJSON(inputs["vectors"]), &vectors); err != nil {
		return nil, nil, fmt.Errorf("%s: %w", name, err)
	}
	delete(inputs, "vectors")
	delete(inputs, "description")
	for _, vector := range vectors {
		delete(vector, "comment")
	}
	return inputs, vectors, nil
}
