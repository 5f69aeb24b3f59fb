package main

import (
	"fmt"
	"os"
	"reflect"
	"strings"
	"sync/atomic"
	"time"
)

const timeout = 60 * time.Second

// Runs the checks of the client with this name, and prints their outcomes in the form that the test reads.
type checks string

func checksOf(library string, protocol int) checks {
	if protocol == 0 {
		return checks(library)
	}
	return checks(fmt.Sprintf("%s-resp%d", library, protocol))
}

// A check fails by a panic. Its key has a hash tag, so longer names are in the same slot.
func (client checks) run(name string, body func(key string)) {
	defer func() {
		outcome := "ok"
		if failure := recover(); failure != nil {
			fmt.Fprintf(os.Stderr, "%s %s: %v\n", client, name, failure)
			outcome = "failed"
			if strings.Contains(fmt.Sprint(failure), "unknown command") {
				outcome = "lacks a command"
			}
		}
		fmt.Printf("outcome\t%s %s\t%s\n", client, name, outcome)
	}()
	body(fmt.Sprintf("{%s-%s}", client, strings.ReplaceAll(name, " ", "-")))
}

func succeed(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	succeed(err)
	return value
}

func equal[T any](expected, actual T) {
	if !reflect.DeepEqual(expected, actual) {
		panic(fmt.Sprintf("expected %v, got %v", expected, actual))
	}
}

// Polls until the condition holds.
func eventually(isSo func() bool) {
	for deadline := time.Now().Add(timeout); !isSo(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			panic("waited in vain")
		}
	}
}

// A goroutine that increments a counter through one client, while the test disturbs the servers.
type load struct {
	client checks
	// The increments in a row without a surprise.
	streak atomic.Int64
	// The errors, and the replies that were not the last reply plus one.
	surprises atomic.Int64
}

// The test moves the slot of the counter's hash tag, and kills that slot's primary.
func startLoad(client checks, increment func(key string) (int64, error)) *load {
	load := &load{client: client}
	go func() {
		for last := int64(0); ; time.Sleep(5 * time.Millisecond) {
			count, err := increment("{load}" + string(client))
			if err == nil && count == last+1 {
				load.streak.Add(1)
			} else {
				fmt.Fprintf(os.Stderr, "%s: %d after %d, error %v\n", client, count, last, err)
				load.streak.Store(0)
				load.surprises.Add(1)
			}
			last = count
		}
	}()
	return load
}

// Checks that the client works after an event. Only a crash may have surprised it.
func (load *load) verify(event string) {
	load.client.run("after "+event, func(string) {
		load.streak.Store(0)
		eventually(func() bool { return load.streak.Load() >= 20 })
		if event != "a crash" {
			equal(0, load.surprises.Load())
		}
	})
}
