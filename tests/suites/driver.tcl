# Runs one unit of Redis's or Valkey's test suite for redis_suite.py, so that a failing test does not fail others.
#
#     tclsh driver.tcl UNIT IS_FORCED OPTIONS_OF_THE_SUITE...
#
# Each event is one line on stdout: "@event KIND TEXT", with the text in hexadecimal.

namespace eval driver {
    variable unit [lindex $::argv 0] is_forced [lindex $::argv 1] depth 0
    # The namespace of the suite's client library.
    variable library [expr {[file exists tests/support/valkey.tcl] ? "valkey" : "redis"}]

    # Returns the suite's definitions without its main program, which distributes units over processes.
    proc definitions {} {
        set file [open tests/test_helper.tcl]
        set text [read $file]
        close $file
        set main [string last "\nif {\$::client} " $text]
        if {$main < 0} { error "this version of tests/test_helper.tcl is not supported" }
        string range $text 0 $main
    }

    proc client_id {client} { regexp -inline {\d+$} $client }

    # Closes a client's socket. The client connects again at its next command.
    proc disconnect {client} {
        variable library
        set id [client_id $client]
        catch {close [set ::${library}::fd($id)]}
        foreach {field value} {fd {} deferred 0 readraw 0 blocking 1} { set ::${library}::${field}($id) $value }
    }

    # Returns true if the client's next reply will belong to its next command. Discards an open transaction.
    proc is_in_step {client} {
        variable library
        namespace upvar ::$library fd fd deferred deferred readraw readraw blocking blocking
        set id [client_id $client]
        if {$deferred($id) || $readraw($id) || !$blocking($id)} { return 0 }
        if {$fd($id) eq {}} { return 1 }
        set mark [clock microseconds]
        if {[catch {$client echo $mark} reply]} { return [string match NOPERM* $reply] }
        expr {$reply eq $mark || ($reply eq "QUEUED" && ![catch {$client discard}])}
    }

    # Closes the clients that a failed test has opened, and repairs the main ones.
    proc clean_up {earlier_ids} {
        variable library
        set main [lmap server $::servers { dict get $server client }]
        set kept [concat $earlier_ids [lmap client $main { client_id $client }]]
        foreach {id socket} [array get ::${library}::fd] {
            if {$id ni $kept} { catch {::${library}::__method__close $id $socket} }
        }
        foreach client $main {
            if {![is_in_step $client]} {
                disconnect $client
                catch {$client select 9}
            }
        }
    }

    # Returns the options and code of a block of a forced unit. An outermost block loses the tag external:skip if it
    # configures nothing but a password. An inner block that needs a second server gets that tag.
    proc force {options code} {
        set tags [expr {[dict exists $options tags] ? [string map {\" {}} [dict get $options tags]] : ""}]
        set others [dict remove $options tags]
        set has_password [regexp {^overrides \{\s*requirepass \S+\s*\}$} $others]
        if {[llength $::servers]} {
            if {[llength $options]} { dict set options tags [concat $tags external:skip] }
        } elseif {"external:skip" in $tags && ($others eq {} || $has_password)} {
            dict set options tags [lsearch -all -inline -not -regexp $tags {^(external:skip|needs:debug)$}]
            if {$has_password} { set code "driver::disconnect \[srv 0 client\]\n$code" }
        }
        list $options $code
    }
}

set argv [lrange $argv 2 end]
eval [driver::definitions]

set test_server_fd stdout
proc send_data_packet {channel kind text args} {
    puts "\n@event $kind [binary encode hex [encoding convertto utf-8 $text]]"
    flush stdout
}

rename r suite_r
proc r {args} {
    # A refused DEBUG or CONFIG SET between two tests must not end their block.
    if {$driver::depth == 0 && [regexp -nocase {^(debug|config set) } [lrange $args 0 2]]} {
        if {[catch {suite_r {*}$args} reply]} { return {} }
        return $reply
    }
    tailcall suite_r {*}$args
}

rename start_server suite_start_server
proc start_server {options {code undefined}} {
    set tags $::tags
    if {$driver::is_forced} { lassign [driver::force $options $code] options code }
    try { uplevel 1 [list suite_start_server $options $code] } finally { set ::tags $tags }
}

rename test suite_test
proc test {name code {pattern undefined} {tags {}}} {
    # No test may point the server at a port that belongs to another program.
    if {[regexp -nocase {\m(replicaof|slaveof|migrate) +(127\.|localh)} $code]} { lappend tags external:skip }
    set clients [array names ::${driver::library}::fd]
    set failures $::num_failed
    incr driver::depth
    try { uplevel 1 [list suite_test $name $code $pattern $tags] } finally {
        incr driver::depth -1
        if {$::num_failed > $failures} { catch {driver::clean_up $clients} }
    }
}

execute_test_file $driver::unit
