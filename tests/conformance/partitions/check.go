// Checks a history of run.py with Porcupine, a linearizability checker that is not ours.
//
// Each key is a list. The input is a JSON array of calls, and the output is Ok, Illegal or Unknown.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

// A call appends Value, or reads the list if Value is 0.
type call struct {
	Key        string
	Value      int64
	Start, End int64
	// An append whose connection was closed has no known end.
	Known bool
	// The reply. An append tells only the length.
	List list
}

// A list, as its length and a hash of its elements.
type list struct{ Length, Hash int64 }

func step(state, input, _ any) (bool, any) {
	before, one := state.(list), input.(call)
	if one.Value == 0 {
		return before == one.List, before
	}
	after := list{before.Length + 1, (before.Hash*1000003 + one.Value) % math.MaxInt32}
	return after.Length == one.List.Length, after
}

func main() {
	var calls []call
	if err := json.NewDecoder(os.Stdin).Decode(&calls); err != nil {
		log.Fatal(err)
	}
	byKey := map[string][]porcupine.Operation{}
	for _, one := range calls {
		if !one.Known {
			one.End = math.MaxInt64
		}
		byKey[one.Key] = append(byKey[one.Key], porcupine.Operation{Input: one, Call: one.Start, Return: one.End})
	}
	model := porcupine.Model{Init: func() any { return list{} }, Step: step}
	verdict := porcupine.Ok
	for _, operations := range byKey {
		result := porcupine.CheckOperationsTimeout(model, operations, time.Minute)
		if result != porcupine.Ok && verdict != porcupine.Illegal {
			verdict = result
		}
	}
	fmt.Println(verdict)
}
