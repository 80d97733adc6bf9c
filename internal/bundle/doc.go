// Package bundle builds a single JavaScript file for the function runtime from the sources of a project, which may include
// TypeScript, several modules, and npm packages. It runs esbuild with fixed options.
//
// # Reproducible builds
//
// Callers of a function pin the hash of its code, and want to compute that hash from sources that they have reviewed. So the
// result depends only on the project's files and on this package's version of esbuild. It does not depend on the project's
// location, on the machine, or on the order in which files are read. Comments are omitted, because their line endings may
// differ between machines.
//
// # Private members
//
// The runtime lets callers call the methods of a default-exported object. Methods that a TypeScript class declares private or
// protected are excluded. The bundle itself hides them from the runtime, so the code hash guarantees this on every function
// host.
//
// # Which files are read
//
// A build reads files in the project's folder, including its node_modules. If an npm, yarn or pnpm workspace in a parent folder
// lists the project, a build also reads the packages installed at the workspace's root, and the workspace's other packages.
//
// Anything else is an error that explains the problem: another package in a parent folder, a symbolic link that leads out of the
// project, or a tsconfig.json that extends a file outside it. Otherwise a colleague who has only the project would get different
// code, or no code at all.
package bundle
