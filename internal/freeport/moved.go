// Package freeport has moved to internal/test/freeport.
//
// The tests of earlier versions of the nested modules import this path. Without
// a package here, "go mod tidy" would fail in a program that uses such a
// version together with today's root module.
package freeport
