package verification

import (
	"encoding/hex"
	"fmt"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// NitroFields holds the fields of an AWS attestation document.
type NitroFields struct {
	ModuleID  string         `json:"module_id"`
	Timestamp time.Time      `json:"timestamp"`
	PCRs      map[int]string `json:"pcrs"`
	UserData  string         `json:"user_data,omitempty"`
	Nonce     string         `json:"nonce,omitempty"`
	PublicKey string         `json:"public_key,omitempty"`
}

// FieldsOfDocument returns the fields of a document, which need not be verified.
func FieldsOfDocument(d *nitro.Document) *NitroFields {
	x := &NitroFields{
		ModuleID:  d.ModuleID,
		Timestamp: d.Timestamp,
		PCRs:      make(map[int]string),
		UserData:  hex.EncodeToString(d.UserData),
		Nonce:     hex.EncodeToString(d.Nonce),
		PublicKey: hex.EncodeToString(d.PublicKey),
	}
	for n, value := range d.PCRs {
		x.PCRs[n] = hex.EncodeToString(value)
	}
	return x
}

func fieldsOfClaims(c *attest.NitroClaims) *NitroFields {
	x := FieldsOfDocument(&nitro.Document{
		ModuleID:  c.ModuleID,
		Timestamp: c.Timestamp,
		UserData:  c.UserData,
		Nonce:     c.Nonce,
		PublicKey: c.PublicKey,
	})
	for n, value := range c.PCRs {
		x.PCRs[n] = hex.EncodeToString(value[:])
	}
	return x
}

// WriteRows prints the document, with the PCRs that a constraint can pin. It shows user_data instead of the report data,
// because user_data can have any length.
func (x *NitroFields) WriteRows(table cli.Rows, tee attest.TEE, debug bool) {
	numbers := attest.NitroTPMPCRs()
	if tee == attest.Nitro {
		const parentRolePCR = 3 // the IAM role of the enclave's parent instance
		numbers = append(attest.NitroPCRs(), parentRolePCR)
	}
	for _, n := range numbers {
		if value, signed := x.PCRs[n]; signed {
			table.Add(fmt.Sprintf("PCR%d", n), "%s", value)
		}
	}
	table.Add("debug", "%v", debug)
	for _, field := range []struct{ name, value string }{{"user data", x.UserData}, {"nonce", x.Nonce}, {"public key", x.PublicKey}} {
		if field.value != "" {
			table.Add(field.name, "%s", field.value)
		}
	}
	// UserData is in hex, with two digits for each byte.
	if n := len(x.UserData) / 2; n != len(attest.Claims{}.ReportData) {
		table.Add("report data", "none: user_data has %d bytes, and a key or a channel needs exactly 64", n)
	}
	table.Add("platform", "AWS, module %s", x.ModuleID)
	table.Add("made", "%s", x.Timestamp.Format(time.RFC3339))
}

// readQuote reads the quote that f names. f must also name all of the collateral, unless the quote is an AWS attestation
// document, which needs none. For the error message, userName converts the key of a missing file to what the user would write.
func (j *Judge) readQuote(f Files, userName func(string) string) ([]byte, error) {
	missing := f.Missing(userName)
	onlyQuote := f.Quote != "" && f == Files{Quote: f.Quote}
	if missing != nil && !onlyQuote {
		return nil, missing
	}
	quote, err := files.Read(j.s, cli.Below(j.base, f.Quote), files.Quote)
	if err != nil {
		return quote, err
	}
	if nitro.Begins(quote) {
		return quote, nil
	}
	return quote, missing
}
