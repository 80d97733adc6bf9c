package textfile

import "github.com/claviger/claviger/internal/lazyregexp"

var shellText = lazyregexp.New(`^~[a-z0-9_-]*/|\$\{[A-Za-z_][A-Za-z0-9_]*\}|(^|/)\$[A-Za-z_][A-Za-z0-9_]*/|^\$[A-Z_][A-Z0-9_]*$`)

// ForShell reports whether value contains something that a shell would expand, as in ~/data, ${DATA}/c or $HOME/data. In a value that is read
// from a file, nothing expands it.
func ForShell(value string) bool { return shellText.MatchString(value) }
