package main

import "time"

var tools = []object{{
	"type": "function",
	"function": object{
		"name":        "stock",
		"description": "Returns how many of an item are in stock.",
		"parameters": object{
			"type":       "object",
			"properties": object{"item": object{"type": "string"}},
		},
	},
}}

type toolCall struct {
	ID string `json:"id"`
}

// runTools returns one result for each call.
func runTools(calls []toolCall) []message {
	var results []message
	for _, call := range calls {
		time.Sleep(100 * time.Millisecond) // Stands for a query.
		results = append(results, message{Role: "tool", ToolCallID: call.ID, Content: "seven left"})
	}
	return results
}

// lostResults answers the calls of a backend that has died. A tool that is safe to repeat could run again.
func lostResults(callIDs []string) []message {
	var results []message
	for _, id := range callIDs {
		results = append(results, message{Role: "tool", ToolCallID: id, Content: "No result. The tool may have run."})
	}
	return results
}
