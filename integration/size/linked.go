package main

import (
	"debug/dwarf"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

const module = "github.com/claviger/claviger/"

// linkedSize measures a program's own packages, without the functions that the linker drops.
func linkedSize(program string, files map[string]*source) (size, error) {
	folder, err := os.MkdirTemp("", "claviger-size")
	if err != nil {
		return size{}, err
	}
	defer os.RemoveAll(folder)
	binary := filepath.Join(folder, "program")
	if _, err := goForLinux("build", "-buildvcs=false", "-o", binary, program); err != nil {
		return size{}, err
	}
	compiled, err := compiledLines(binary)
	if err != nil {
		return size{}, err
	}
	imported, err := goForLinux("list", "-deps", "-f", `{{range .GoFiles}}{{$.ImportPath}}/{{.}}{{"\n"}}{{end}}`, program)
	if err != nil {
		return size{}, err
	}
	var total size
	for name := range strings.FieldsSeq(imported) {
		if name, own := strings.CutPrefix(name, module); own && files[name] != nil {
			f := files[name]
			total = total.plus(f.sizeWithout(f.droppedFunctions(compiled[name])))
		}
	}
	return total, nil
}

func goForLinux(args ...string) (string, error) {
	cmd := exec.Command("go", args...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "GOOS=linux"), os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("go %s: %w", args[0], err)
	}
	return string(out), nil
}

// droppedFunctions returns the functions of which no line was compiled.
func (s *source) droppedFunctions(compiled map[int]bool) []lineRange {
	var dropped []lineRange
	for _, function := range s.functions {
		isLinked := false
		for line := function.first; line <= function.last; line++ {
			isLinked = isLinked || compiled[line]
		}
		if !isLinked {
			dropped = append(dropped, function)
		}
	}
	return dropped
}

// compiledLines returns the lines that have machine code, by file. The debug data also has the lines of inlined functions.
func compiledLines(binary string) (map[string]map[int]bool, error) {
	root, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	program, err := elf.Open(binary)
	if err != nil {
		return nil, err
	}
	defer program.Close()
	debug, err := program.DWARF()
	if err != nil {
		return nil, err
	}
	compiled := map[string]map[int]bool{}
	for units := debug.Reader(); ; units.SkipChildren() {
		unit, err := units.Next()
		if unit == nil {
			return compiled, err
		}
		table, err := debug.LineReader(unit)
		for row := new(dwarf.LineEntry); table != nil && err == nil; {
			if err = table.Next(row); err != nil || row.File == nil {
				continue
			}
			name := strings.TrimPrefix(strings.TrimPrefix(row.File.Name, filepath.ToSlash(root)+"/"), module) // the second with -trimpath
			if compiled[name] == nil {
				compiled[name] = map[int]bool{}
			}
			compiled[name][row.Line] = true
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		}
	}
}
