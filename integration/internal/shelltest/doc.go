// Package shelltest runs bash scripts that use the project's commands.
package shelltest
