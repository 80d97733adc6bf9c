//go:build linux

package guest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// variableName also allows the dots and hyphens that .env files and Java's settings have.
var variableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.-]{0,255}$`)

// controlVariables tell loaders, shells, interpreters and libraries which code to run, or whom to trust. A writer who could set one
// would run code in the guest and read all its keys. No such list is complete.
var controlVariables = regexp.MustCompile(`(?i)^(` + strings.Join([]string{
	`LD_.*|GLIBC_.*|MALLOC_.*|(GCONV_|LOC|NLS|CLASS)?PATH|.*_(PRELOAD|LIBRARY_PATH|PLUGIN_PATH)|HOSTALIASES|LOCALDOMAIN|RES_OPTIONS|TZDIR|TERMINFO.*`,
	`HOME|TMPDIR|XDG_.*|SHELL|SHELLOPTS|BASH.*|ENV|IFS|CDPATH|PS[0-4]|PROMPT_COMMAND|ZDOTDIR|EDITOR|VISUAL|PAGER|BROWSER|LESS(OPEN|CLOSE)|TAR_OPTIONS`,
	`PYTHON(PATH|HOME|STARTUP|USERBASE|WARNINGS|BREAKPOINT|INSPECT|EXECUTABLE|PLATLIBDIR|PYCACHEPREFIX|HTTPSVERIFY|OPTIMIZE|_.*)|PIP_.*|UV_.*|GUNICORN_CMD_ARGS`,
	`NODE_(OPTIONS|PATH|EXTRA_CA_CERTS|TLS_.*|REPL_.*|COMPILE_CACHE)|NPM_CONFIG_.*|YARN_.*|BUN_.*|DENO_.*`,
	`_?JAVA_.*|JDK_.*|JVM_.*|CATALINA_.*|LOADER_.*|DOTNET_.*|COMPLUS_.*|COR(ECLR)?_.*|GO(DEBUG|TRACEBACK|FLAGS)`,
	`PERL.*|RUBY.*|GEM_.*|BUNDLE_.*|PHPRC|PHP_INI_.*|LUA_.*|ERL_.*|ELIXIR_.*`,
	`OPENSSL_.*|SSL_CERT_(FILE|DIR)|SSLKEYLOGFILE|.*_CA_BUNDLE|(HTTPS?|ALL|NO|FTP)_PROXY|KRB5.*|GIT_(SSH.*|EXEC_PATH|CONFIG.*|ASKPASS|SSL_.*|.*_COMMAND|EXTERNAL_DIFF|PAGER|EDITOR|DIR|TEMPLATE_DIR)|SSH_ASKPASS`,
	`CLAVIGER_.*|CREDENTIALS_DIRECTORY|NOTIFY_SOCKET|LISTEN_(PID|FDS|FDNAMES)`,
}, "|") + `)$`)

// checkField decides whether a field may become a variable of its own name. A writer chooses that name, and the approvers do not see it.
func checkField(env []string, secret, field, value string) error {
	var problem string
	switch {
	case !variableName.MatchString(field): // not quoted, because it may be a part of a value
		return fmt.Errorf("the secret %s has a field whose name no variable can have; give the secret as a file with --secret", secret)
	case strings.ContainsRune(value, 0):
		return fmt.Errorf("the field %s of the secret %s has a NUL byte, which no variable can hold; give it as a file with --secret", field, secret)
	case controlVariables.MatchString(field):
		problem = "would let the secret's writers choose what the program runs or trusts"
	case slices.ContainsFunc(env, func(pair string) bool { return strings.HasPrefix(pair, field+"=") }):
		problem = "would replace a variable that is already set"
	default:
		return nil
	}
	return fmt.Errorf("the field %s of the secret %s %s; remove it from the secret, or allow it with --secret-env-unsafe %[2]s=%[1]s,field=%[1]s", field, secret, problem)
}
