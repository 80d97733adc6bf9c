// Package repo reads this repository: its files, the imports of its packages, and the sources of earlier releases.
package repo
