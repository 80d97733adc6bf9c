package app

import (
	_ "embed"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// packageDoc is embedded so that --help and the documentation share one list of the settings.
//
//go:embed doc.go
var packageDoc string

// helpText returns the section of the package documentation about the environment.
func helpText() string {
	_, text, _ := strings.Cut(packageDoc, "\n// # The environment\n//\n")
	text, _, _ = strings.Cut(text, "package app\n")
	// Remove the comment markers. The temporary leading newline lets the first line match too.
	uncomment := strings.NewReplacer("\n// ", "\n", "\n//", "\n")
	return uncomment.Replace("\n" + text)[1:]
}

var settingPattern = lazyregexp.New(`CLAVIGER_[A-Z_]+`)

// unknownSettings returns the CLAVIGER_ variables that are not settings, such as misspelt names.
func unknownSettings(environment []string) (names []string) {
	known := settingPattern.FindAllString(helpText(), -1)
	for _, pair := range environment {
		name, _, _ := strings.Cut(pair, "=")
		if strings.HasPrefix(name, "CLAVIGER_") && !slices.Contains(known, name) {
			names = append(names, name)
		}
	}
	return names
}
