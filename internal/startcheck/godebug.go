package startcheck

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// ErrGoDebug means that GODEBUG has a setting that logs traffic or weakens cryptography.
var ErrGoDebug = errors.New("it can log traffic or weaken cryptography")

// sensitiveSetting matches whole families of settings, so that it covers those of later Go releases. net/http searches all of GODEBUG for
// "http2debug=", so "debug" counts anywhere, even in another setting's value.
var sensitiveSetting = lazyregexp.New(`debug|^(tls|x509|rsa|crypto|fips140)`)

// safeSettings are the members of those families that are Go's default, or stricter. See https://go.dev/doc/godebug.
var safeSettings = []string{
	"cryptocustomrand=0", "fips140=off", "fips140=on", "fips140=only", "http2debug=0", "rsa1024min=1",
	"tls10server=0", "tls3des=0", "tlsmlkem=1", "tlsrsakex=0", "tlssecpmlkem=1", "tlssha1=0", "tlsunsafeekm=0",
	"x509keypairleaf=1", "x509negativeserial=0", "x509rsacrt=1", "x509sha256skid=1", "x509usefallbackroots=0",
	"x509usefallbackroots=1", "x509usepolicies=1",
}

func checkGoDebug(settings string) error {
	for setting := range strings.SplitSeq(settings, ",") {
		if sensitiveSetting.MatchString(setting) && !slices.Contains(safeSettings, setting) {
			return fmt.Errorf("the setting %.60q in GODEBUG is refused, because %w: remove it", setting, ErrGoDebug)
		}
	}
	return nil
}
