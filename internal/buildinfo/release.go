package buildinfo

// Release is the version that people use, as in the headings of CHANGELOG.md. The commits that lead to a release have "-dev" behind it.
// Go names the same source by commit: see [Origin.Version].
const Release = "0.11.0-dev"
