// Package regtest lets "go mod tidy" succeed in a program that has an
// earlier version of a nested module, whose tests import this path. The package
// is empty, so use internal/test/regtest instead.
package regtest
