package buildinfo

// Release is the number of the software release, as in the headings of CHANGELOG.md. Commits that lead up to a release have the
// suffix "-dev". Go identifies the same source by its commit instead; see [Origin.Version].
const Release = "0.15.0"
