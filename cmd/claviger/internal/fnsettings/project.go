package fnsettings

import "github.com/claviger/claviger/internal/lazyregexp"

// ProjectName matches valid names of projects.
var ProjectName = lazyregexp.New(`^[a-z0-9][a-z0-9-]{0,63}$`)

// DefaultHost is the URL of the function host that 'claviger dev' and 'claviger sim init' set up.
const DefaultHost = "http://127.0.0.1:7401"
