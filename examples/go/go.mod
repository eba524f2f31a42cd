module backend

go 1.25
