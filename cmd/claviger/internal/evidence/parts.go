package evidence

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/paste"
)

// readParts reads the files of a request, and returns each part in the form that its strict parser expects. An error means
// that the request is wrong or names the wrong file. Damaged evidence is passed on, so that its parser gives the verdict.
func readParts(k *kind, names map[string]string) (map[string][]byte, error) {
	given := make(map[string][]byte)
	for _, part := range slices.Sorted(maps.Keys(names)) {
		if known := slices.Concat(k.parts, k.optional); !slices.Contains(known, part) {
			return nil, fmt.Errorf("evidence of kind %s has no part %q; its parts are: %s", k.name, part, joinOrNone(known))
		}
		raw, err := durable.Read(names[part], paste.MaxFile)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", part, err)
		}
		// Refuse an empty file, because it would count as an absent part, and an absent CRL is not checked. The exception is
		// the evidence itself, whose parser gives the verdict.
		isEvidence := part == "report" || part == "hcl_report" || part == "document"
		if len(raw) == 0 && !isEvidence {
			return nil, fmt.Errorf("%s: %s is empty", part, names[part])
		}
		given[part] = raw
	}

	// Decode the parts in the order of the kind's lists, because decoding one may need those before it.
	parts := make(map[string][]byte)
	for _, part := range slices.Concat(k.parts, k.optional) {
		if raw, ok := given[part]; ok {
			decoded, err := decodePart(part, raw, parts)
			if err != nil {
				return nil, fmt.Errorf("%s: %s: %w", part, names[part], err)
			}
			parts[part] = decoded
		} else if slices.Contains(k.parts, part) {
			parts[part] = findEmbeddedPart(part, given, parts)
			if parts[part] == nil {
				return nil, fmt.Errorf("evidence of kind %s needs the part %q", k.name, part)
			}
		}
	}
	return parts, nil
}

// decodePart converts the contents of a file to the form that the part's parser expects. The map earlier has the parts that
// are already decoded.
func decodePart(part string, raw []byte, earlier map[string][]byte) ([]byte, error) {
	switch part {
	case "report":
		raw, err := binaryPart(raw, "report", files.SNPReport)
		report, _ := splitReport(raw)
		return report, err
	case "hcl_report":
		return binaryPart(raw, "report", files.HCLReport)
	case "document":
		// Recognise a binary document first, because its first bytes alone could be mistaken for text.
		if nitro.Begins(raw) {
			return raw, nil
		}
		return binaryPart(raw, "document", files.AWSDocument)
	case "leaf", "intermediate", "root":
		return certificatePart(part, raw, earlier)
	case "tpm_message":
		return decodeTPMMessage(raw)
	case "tpm_signature":
		return decodeTPMSignature(raw)
	case "pcrs":
		// readPCRs decodes this part later, because it needs the TPM quote. Only refuse a file of another known kind here.
		return raw, files.Expect(raw, "")
	case "td_quote":
		return decodeAs(files.Quote, raw)
	case "tcb_info", "qe_identity":
		return decodeAs(files.Document, raw)
	case "tcb_chain":
		return decodeAs(files.Chain, raw)
	case "crl", "pck_crl", "root_crl":
		return decodeAs(files.CRL, raw)
	}
	return nil, errors.New("the part is not implemented")
}

// decodeAs decodes raw with form. It returns a damaged binary file unchanged, so that the verifier reports what is wrong.
func decodeAs(form files.Form[[]byte], raw []byte) ([]byte, error) {
	decoded, err := form.Decode(raw)
	if err != nil && !files.IsText(raw) && files.KindOf(raw) == "" {
		return raw, nil
	}
	return decoded, err
}

func binaryPart(raw []byte, what string, want files.Kind) ([]byte, error) {
	if err := files.Expect(raw, want); err != nil {
		return nil, err
	}
	return files.Binary(raw, what)
}

const (
	// responseHeaderSize is the size of the header of MSG_REPORT_RSP (AMD publication 56860), in bytes.
	responseHeaderSize = 32
	// responsePrefix is how a successful MSG_REPORT_RSP begins: status 0 and the report's size, in little endian.
	responsePrefix = "\x00\x00\x00\x00\xa0\x04\x00\x00"
)

// splitReport extracts an SNP report from the forms in which tools save it:
//   - the firmware's whole response, MSG_REPORT_RSP;
//   - an extended report, in which the host's certificate table follows the report;
//   - a report followed by the zeros of the driver's buffer, or by a line ending that an editor added.
//
// Anything else is returned unchanged.
func splitReport(raw []byte) (report, table []byte) {
	const responseSize = responseHeaderSize + snp.ReportSize
	if bytes.HasPrefix(raw, []byte(responsePrefix)) && len(raw) >= responseSize && isAllZeros(raw[responseSize:]) {
		return raw[responseHeaderSize:responseSize], nil
	}
	if len(raw) <= snp.ReportSize {
		return raw, nil
	}

	report = raw[:snp.ReportSize]
	rest := raw[snp.ReportSize:]
	if isCertificateTable(rest) {
		return report, rest
	}
	isLineEnding := string(rest) == "\n" || string(rest) == "\r\n"
	hasDriverBufferSize := len(raw) == 4000 || len(raw) == 4096
	if isLineEnding || (hasDriverBufferSize && isAllZeros(rest)) {
		return report, nil
	}
	return raw, nil
}

func isAllZeros(raw []byte) bool { return len(bytes.Trim(raw, "\x00")) == 0 }

func isCertificateTable(raw []byte) bool {
	vcek, issuer := snp.ParseTable(raw, snp.VCEK)
	vlek, _ := snp.ParseTable(raw, snp.VLEK)
	return vcek != nil || vlek != nil || issuer != nil
}

// findEmbeddedPart is for a part that has no file of its own. It searches the files of the other parts for it, and returns
// nil if none contains it.
func findEmbeddedPart(part string, given, earlier map[string][]byte) []byte {
	switch part {
	case "leaf", "intermediate":
		report, _ := files.Binary(given["report"], "report")
		_, table := splitReport(report)
		for _, raw := range [][]byte{given["leaf"], table} {
			if der, err := certificatePart(part, raw, earlier); err == nil && roleOf(der) == part {
				return der
			}
		}
	case "tpm_signature", "pcrs":
		// The YAML output of tpm2_quote holds the signature and the PCRs as well as the message.
		if raw := given["tpm_message"]; quoteField(raw, "quoted") != nil {
			decoded, _ := decodePart(part, raw, earlier)
			return decoded
		}
	}
	return nil
}

// certificatePart returns the certificate that has the given role, in DER. The file may be a chain in any order, such as AMD's
// cert_chain, or the certificate table of an extended report. A root that merely appears in a chain is never trusted.
func certificatePart(role string, raw []byte, earlier map[string][]byte) ([]byte, error) {
	if isCertificateTable(raw) && role != "root" {
		key := snp.VCEK
		if r, err := snp.ParseReport(earlier["report"]); err == nil {
			key = r.SigningKey
		}
		leaf, issuer := snp.ParseTable(raw, key)
		raw = leaf
		if role == "intermediate" {
			raw = issuer
		}
		if len(raw) == 0 {
			return nil, errors.New("the table of certificates does not have it")
		}
	}

	if err := files.Expect(raw, files.Certificate); err != nil {
		return nil, err
	}
	// Decode hex or Base64, but not PEM, which could be mistaken for Base64.
	if decoded, err := files.Binary(raw, "certificate"); err == nil && !bytes.Contains(raw, []byte("-----BEGIN")) {
		raw = decoded
	}
	chain, err := decodeAs(files.Chain, raw)
	if err != nil {
		return nil, err
	}

	var all, matching [][]byte
	for block, rest := pem.Decode(chain); block != nil; block, rest = pem.Decode(rest) {
		all = append(all, block.Bytes)
		if roleOf(block.Bytes) == role {
			matching = append(matching, block.Bytes)
		}
	}
	switch {
	case len(matching) == 1:
		return matching[0], nil
	case len(all) == 0:
		return raw, nil // no certificate could be decoded, so let the verifier report the damage
	case len(all) == 1:
		// The role does not match. Let the verifier refuse it; explainMisplacedCertificates then adds the cause.
		return all[0], nil
	}
	return nil, fmt.Errorf("%d of its %d certificates are %s; one is needed", len(matching), len(all), roleDescriptions[role])
}

// roleDescriptions describes each role in AMD's certificate chain, for error messages.
var roleDescriptions = map[string]string{
	"leaf":         "a chip's (VCEK or VLEK)",
	"intermediate": "an intermediate (ASK or ASVK)",
	"root":         "a root (ARK)",
}

// roleOf returns a certificate's role in a chain according to its own unverified fields, or "" if it cannot be parsed.
func roleOf(der []byte) string {
	c, err := x509.ParseCertificate(der)
	switch {
	case err != nil:
		return ""
	case bytes.Equal(c.RawSubject, c.RawIssuer):
		return "root"
	case c.IsCA:
		return "intermediate"
	}
	return "leaf"
}

// explainMisplacedCertificates adds a note to a chain verification error for each certificate that was given as the wrong part.
func explainMisplacedCertificates(parts map[string][]byte, err error) error {
	if !errors.Is(err, snp.ErrChain) {
		return err
	}
	for _, part := range slices.Sorted(maps.Keys(roleDescriptions)) {
		if role := roleOf(parts[part]); role != "" && role != part {
			err = fmt.Errorf("%w; the certificate given as %s is %s", err, part, roleDescriptions[role])
		}
	}
	return err
}
