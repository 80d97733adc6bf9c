package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Most evidence is embedded in a larger file, such as a recorded HTTP response or the source code of a test. Instead of
// parsing each of those formats, this file decodes whatever looks encoded, and searches the results for the listed hash.
// A wrong guess is harmless, because its result has another hash.

const (
	maxNesting     = 4
	maxDecodedSize = 8 * maxDownload
	minEncodedSize = 64 // the smallest item is a PCR value in hexadecimal
)

var errNotInSource = errors.New("the listed bytes were not found in this source")

// extractFile builds a file from the decodings of its source.
func extractFile(e entry, decodings [][]byte) ([]byte, error) {
	if len(e.Parts) == 0 {
		return findBytes(e.fingerprint, decodings)
	}
	var content []byte
	for _, p := range e.Parts {
		if p.Text != "" {
			content = append(content, p.Text...)
			continue
		}
		found, err := findBytes(p.fingerprint, decodings)
		if err != nil {
			return nil, err
		}
		switch p.As {
		case "hex":
			found = hex.AppendEncode(nil, found)
		case "pem":
			found = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: found})
		}
		content = append(content, found...)
	}
	return content, nil
}

func findBytes(wanted fingerprint, decodings [][]byte) ([]byte, error) {
	start, err := hex.DecodeString(wanted.Start)
	if err != nil {
		return nil, fmt.Errorf("the list's field start: %w", err)
	}
	for _, data := range decodings {
		for len(data) > 0 {
			at := bytes.Index(data, start)
			if at < 0 || len(data)-at < wanted.Size {
				break
			}
			if candidate := data[at : at+wanted.Size]; wanted.matches(candidate) {
				return candidate, nil
			}
			data = data[at+1:]
		}
	}
	return nil, errNotInSource
}

// decodeNested returns the source, and the results of decoding it up to maxNesting times.
func decodeNested(source []byte) [][]byte {
	all := [][]byte{source}
	seen := map[[sha256.Size]byte]bool{sha256.Sum256(source): true}
	size := 0
	done := 0
	for range maxNesting {
		pending := all[done:]
		done = len(all)
		for _, data := range pending {
			for _, decoded := range decodeOnce(data) {
				if sum := sha256.Sum256(decoded); !seen[sum] {
					seen[sum] = true
					size += len(decoded)
					all = append(all, decoded)
				}
			}
			if size > maxDecodedSize {
				return all
			}
		}
	}
	return all
}

// unescaper removes one level of the escapes of string literals, and those that a URL-encoded certificate has.
var unescaper = strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\n`, "\n", `\r`, "\r", `\/`, "/",
	"%0A", "\n", "%2B", "+", "%2F", "/", "%3D", "=")

// decodeOnce tries each encoding on data. It ignores decoding errors, because the bytes before an error may be the wanted ones.
func decodeOnce(data []byte) [][]byte {
	const digits = "0123456789"
	const alphanumeric = digits + "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"

	results := [][]byte{[]byte(unescaper.Replace(string(data)))}
	var compact bytes.Buffer
	if json.Compact(&compact, data) == nil { // Intel signs compact JSON, which some projects have indented
		results = append(results, compact.Bytes())
	}
	for _, run := range findRuns(data, digits+"abcdefABCDEF") {
		decoded, _ := hex.AppendDecode(nil, run)
		results = append(results, decoded)
	}
	for _, run := range findRuns(data, alphanumeric+"+/\r\n") {
		decoded, _ := base64.RawStdEncoding.AppendDecode(nil, run)
		results = append(results, decoded)
	}
	for _, run := range findRuns(data, alphanumeric+"-_") {
		decoded, _ := base64.RawURLEncoding.AppendDecode(nil, run)
		results = append(results, decoded)
	}
	for _, run := range findRuns(data, digits+"abcdefABCDEFx,- \t\r\n") {
		results = append(results, decodeNumbers(run))
	}
	return results
}

// findRuns returns the long stretches of data that consist only of characters of the alphabet.
func findRuns(data []byte, alphabet string) (runs [][]byte) {
	var allowed [256]bool
	for _, c := range []byte(alphabet) {
		allowed[c] = true
	}
	start := 0
	for end := range len(data) + 1 {
		if end < len(data) && allowed[data[end]] {
			continue
		}
		if end-start >= minEncodedSize {
			runs = append(runs, data[start:end])
		}
		start = end + 1
	}
	return runs
}

// decodeNumbers reads an array of bytes as JSON, YAML or source code writes it, such as "4, 0, 0x81".
func decodeNumbers(run []byte) (decoded []byte) {
	isSeparator := func(r rune) bool { return r < '0' }
	for field := range bytes.FieldsFuncSeq(run, isSeparator) {
		if value, err := strconv.ParseUint(string(field), 0, 8); err == nil {
			decoded = append(decoded, byte(value))
		}
	}
	return decoded
}
