module saga-load

go 1.22
